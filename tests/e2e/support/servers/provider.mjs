// node provider.mjs NODE_MODULES REDIRECT_URI SECRET CLAIMS_IN: oidc-provider with its development forms, which accept any password.
import { createServer } from "node:http";

const [modules, redirectUri, secret, claimsIn] = process.argv.slice(2);
const { default: Provider } = await import(`${modules}/oidc-provider/lib/index.js`);
const server = createServer();
await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
const issuer = `http://127.0.0.1:${server.address().port}`;
const authentication = secret ? { client_secret: secret } : { token_endpoint_auth_method: "none" };
const provider = new Provider(issuer, {
  clients: [{ client_id: "holdfast", redirect_uris: [redirectUri], ...authentication }],
  claims: { openid: ["sub"], profile: ["groups", "nickname"], email: ["email", "email_verified"] },
  conformIdTokenClaims: claimsIn !== "token",
  pkce: { required: () => true },
  findAccount: (_, id) => {
    const [nickname, ...groups] = id.split("+");
    return { accountId: id, claims: () => ({ sub: id, nickname, groups }) };
  },
});
server.on("request", provider.callback());
console.log(`issuer ${issuer}`);
