// javascript.cjs ENDPOINT BUCKET: the JavaScript SDK's round trip of test_s3_clients.py.
const fs = require("node:fs");
const { S3 } = require("@aws-sdk/client-s3");
const { Upload } = require("@aws-sdk/lib-storage");

async function main(endpoint, Bucket) {
  const client = new S3({ endpoint });
  for (const name of fs.readdirSync("in")) {
    await client.putObject({ Bucket, Key: `files/${name}`, Body: fs.createReadStream(`in/${name}`) });
  }
  for (const { Key } of (await client.listObjectsV2({ Bucket })).Contents) {
    const { Body } = await client.getObject({ Bucket, Key });
    await new Upload({ client, params: { Bucket, Key: "copy", Body } }).done();
    const copy = await client.getObject({ Bucket, Key: "copy" });
    fs.writeFileSync(Key.replace("files/", "out/"), await copy.Body.transformToByteArray());
    await client.deleteObjects({ Bucket, Delete: { Objects: [{ Key }, { Key: "copy" }] } });
  }
}

main(...process.argv.slice(2));
