//! `sdk_client ENDPOINT BUCKET`: the round trip of `tests/e2e/s3/test_s3_clients.py` with the default settings of aws-sdk-s3.

use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::{CompletedMultipartUpload, CompletedPart};
use aws_smithy_http_client::tls::{Provider, rustls_provider::CryptoMode};

const PART_BYTES: usize = 5 << 20;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [endpoint, bucket] = &arguments[..] else { return Err("usage: sdk_client ENDPOINT BUCKET".into()) };
    // This workspace builds the SDK without its default TLS library.
    let http = aws_smithy_http_client::Builder::new().tls_provider(Provider::Rustls(CryptoMode::Ring)).build_https();
    let config = aws_config::defaults(aws_config::BehaviorVersion::latest()).http_client(http).endpoint_url(endpoint).load().await;
    let s3 = aws_sdk_s3::Client::new(&config);
    for entry in std::fs::read_dir("in")? {
        let path = entry?.path();
        s3.put_object().bucket(bucket).key(path.to_string_lossy()).body(ByteStream::from_path(&path).await?).send().await?;
    }
    let download = async |key: &str| s3.get_object().bucket(bucket).key(key).send().await.unwrap().body.collect().await.unwrap().to_vec();

    let key = "in/large";
    let id = s3.create_multipart_upload().bucket(bucket).key(key).send().await?.upload_id.unwrap();
    let mut parts = CompletedMultipartUpload::builder();
    for (number, data) in (1..).zip(download(key).await.chunks(PART_BYTES)) {
        let part = s3.upload_part().bucket(bucket).key(key).upload_id(&id).part_number(number).body(data.to_vec().into()).send().await?;
        parts = parts.parts(CompletedPart::builder().part_number(number).set_e_tag(part.e_tag).build());
    }
    s3.complete_multipart_upload().bucket(bucket).key(key).upload_id(id).multipart_upload(parts.build()).send().await?;

    for key in s3.list_objects_v2().bucket(bucket).send().await?.contents().iter().filter_map(|object| object.key()) {
        std::fs::write(key.replace("in/", "out/"), download(key).await)?;
        s3.delete_object().bucket(bucket).key(key).send().await?;
    }
    Ok(())
}
