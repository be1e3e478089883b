//! `holdfast fs …`: buckets that are filesystems, each with a code of its own.

use crate::args::Fs;
use crate::prompt;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::node::member::ClusterCommand;
use holdfast_fs_daemon::node::setting::Setting;
use holdfast_objstore_proto::Code;
use serde_json::Value;

pub async fn run(command: Fs) -> anyhow::Result<()> {
    match command {
        Fs::Create { name, code, data } => {
            let code = code.map(|c| c.to_string()).unwrap_or_default();
            let mut client = Client::by_data(&data).await?;
            client.create_bucket(name.clone(), code).await?;
            // The bucket exists now, so a failure to describe it is no error.
            report_created(&name, &client.status().await.unwrap_or_default());
            Ok(())
        }
        Fs::Set { name, code, yes, data } => set_code(Client::by_data(&data).await?, name, code, yes).await,
        Fs::Delete { name, data } => Client::by_data(&data).await?.delete_bucket(name).await,
        Fs::List { data, json } => {
            let status = Client::by_data(&data).await?.status().await?;
            if json {
                println!("{}", serde_json::to_string_pretty(&status["buckets"])?);
            } else {
                print!("{}", table(&status["buckets"]));
            }
            Ok(())
        }
    }
}

async fn set_code(mut client: Client, name: String, code: Code, yes: bool) -> anyhow::Result<()> {
    let set = |confirmed| ClusterCommand::Set(Setting::BucketCode { bucket: name.clone(), code, confirmed });
    let mut said = client.cluster(set(false)).await?;
    if said.is_array() {
        for risk in said.as_array().into_iter().flatten() {
            println!("{}", super::status::text(risk));
        }
        prompt::confirm("change the code", yes)?;
        said = client.cluster(set(true)).await?;
    }
    println!("{}", super::status::text(&said));
    if let Some(warning) = bucket(&client.status().await.unwrap_or_default(), &name)["warning"].as_str() {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

fn bucket<'a>(status: &'a Value, name: &str) -> &'a Value {
    status["buckets"].as_array().into_iter().flatten().find(|bucket| bucket["name"] == name).unwrap_or(&Value::Null)
}

fn report_created(name: &str, status: &Value) {
    let bucket = bucket(status, name);
    match bucket["code"].as_str() {
        Some(code) => println!("created the bucket {name} with the code {code}"),
        None => println!("created the bucket {name}; holdfast fs list shows its code"),
    }
    if let Some(warning) = bucket["warning"].as_str() {
        eprintln!("warning: {warning}");
    }
}

/// One line for each bucket.
pub fn table(buckets: &Value) -> String {
    let text = |v: &Value| v.as_str().unwrap_or("-").to_string();
    let mut out = format!("{:<32} {:<6} {:<6} {}\n", "BUCKET", "CODE", "SHAPE", "MOUNT");
    for b in buckets.as_array().into_iter().flatten() {
        let (name, code, shape, mount) = (text(&b["name"]), text(&b["code"]), text(&b["shape"]), text(&b["mount"]));
        let note = if b["reencoding"] == true { " (re-encoding)" } else { "" };
        out.push_str(&format!("{name:<32} {code:<6} {shape:<6} {mount}{note}\n"));
    }
    out
}
