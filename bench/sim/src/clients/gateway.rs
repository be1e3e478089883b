//! A client of the S3 door: PUT (also in parts), GET (also of a range), DELETE, called behind HTTP and the signatures. Some of its bodies
//! come slowly or break off, and some of its calls it does not wait for.

use super::window::{Coming, Through, Window};
use super::{any_path, think};
use crate::content::{self, CELL};
use crate::coverage::{Coverage, Kind};
use crate::history::PATHS;
use crate::history::{Answer, Op};
use crate::recorder::Recorder;
use bytes::Bytes;
use futures::StreamExt;
use holdfast_fs_node::HOME;
use holdfast_meta_client::MetaService;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::level::CurrentLevel;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::Owner;
use holdfast_objstore_s3::{Config, Door, request};
use parking_lot::Mutex;
use s3s::dto::*;
use s3s::{S3, S3Error, S3Result};

use std::sync::Arc;
use std::time::Duration;

/// The longest pause between two pieces of a slow body.
const PAUSE_MS_MAX: u64 = 1500;

/// The cluster behind a gateway.
pub struct Backend {
    pub level: CurrentLevel,
    pub meta: Arc<dyn MetaService>,
    pub objects: Arc<dyn Objects>,
    pub code: Code,
    pub budget_bytes: u64,
}

pub struct Gateway {
    number: usize,
    door: Door,
    window: Arc<Window>,
    recorder: Arc<Recorder>,
    coverage: Arc<Mutex<Coverage>>,
    rng: Rng,
}

/// How a request to bring an object ended for its client.
enum Ended {
    Answered,
    /// With an error, or given up in order.
    Failed(Answer),
    /// The client did not wait.
    Left,
}

fn failure(e: &S3Error) -> Answer {
    let text = format!("{e:?}");
    match e.code().as_str() {
        "InternalError" | "ServiceUnavailable" => Answer::Unsure(text),
        _ => Answer::Refused(text),
    }
}

fn bucket() -> String {
    String::from_utf8_lossy(HOME).into_owned()
}

fn key(path: usize) -> String {
    PATHS[path].to_string()
}

impl Backend {
    pub async fn open(self) -> Result<Door, String> {
        let config = Config {
            region: "here".into(),
            code: self.code,
            owner: Owner { uid: 0, gid: 0 },
            connections_max: 1,
            unavailable_wait: Duration::from_secs(30),
            part_bytes_min: 0,
            level: self.level,
        };
        Door::open(self.meta, self.objects, Budget::new(self.budget_bytes), config, Default::default()).await.map_err(|e| e.to_string())
    }
}

impl Gateway {
    pub async fn new(
        number: usize,
        backend: Backend,
        recorder: Arc<Recorder>,
        coverage: Arc<Mutex<Coverage>>,
        seed: u64,
    ) -> Result<Self, String> {
        let window = Window::new(number, recorder.clone(), backend.meta);
        let door = Backend { meta: Arc::new(Through(window.clone())), ..backend }.open().await?;
        Ok(Self { number, door, window, recorder, coverage, rng: Rng::new(seed) })
    }

    /// The door, which whoever ends the life closes.
    pub fn door(&self) -> Door {
        self.door.clone()
    }

    pub async fn run(mut self, calls: u64) {
        for _ in 0..calls {
            let path = any_path(&mut self.rng);
            match self.rng.below(10) {
                0..4 => self.put(path).await,
                4..8 => self.get(path).await,
                _ => self.delete(path).await,
            }
            think(&mut self.rng).await;
        }
    }

    async fn put(&mut self, path: usize) {
        let cells = if self.rng.below(4) == 0 { 130 + self.rng.below(200) } else { self.rng.below(40) } as u32;
        let coming = Coming { path, cells, id: self.recorder.write_id() };
        self.window.begin(Some(coming));
        let in_parts = cells >= 2 && self.rng.below(4) == 0;
        let breaks = !in_parts && cells > 0 && self.rng.below(12) == 0;
        let patience = if self.rng.below(12) == 0 { Duration::from_millis(self.rng.below(200)) } else { Duration::MAX };
        let work = async {
            match in_parts {
                true => self.try_parts(coming).await,
                false => self.try_put(coming, breaks).await,
            }
        };
        let ended = tokio::time::timeout(patience, work).await.unwrap_or(Ended::Left);
        let what = match &ended {
            Ended::Answered if in_parts => "objects put in parts",
            Ended::Answered => "objects put",
            Ended::Failed(_) if breaks => "bodies that broke off",
            Ended::Failed(_) => "objects refused",
            Ended::Left => "requests nobody waited for",
        };
        self.coverage.lock().add(Kind::Event, what, 1);
        match (self.window.take().put, ended) {
            (Some(_), Ended::Left) | (None, Ended::Left | Ended::Failed(_)) => {}
            (Some(call), Ended::Answered) if breaks => {
                self.recorder.answer(call, Answer::Wrong("a body that broke off became an object".into()));
            }
            (Some(call), Ended::Answered) => self.recorder.answer(call, Answer::Done),
            (Some(call), Ended::Failed(answer)) => self.recorder.answer(call, answer),
            (None, Ended::Answered) => {
                let call = self.recorder.call(self.number, Op::Lookup { path });
                self.recorder.answer(call, Answer::Wrong("a PUT was acknowledged that committed nothing".into()));
            }
        }
    }

    /// A body of `cells` cells from cell `at`, in pieces that come as they like. One that `breaks` ends with an error before its last piece.
    fn body(&mut self, id: u32, at: u32, cells: u32, breaks: bool) -> StreamingBlob {
        let data = content::make(id, at, cells);
        let piece = data.len() / (1 + self.rng.below(8) as usize) + 1;
        let pause = if self.rng.below(6) == 0 { self.rng.below(PAUSE_MS_MAX) } else { 0 };
        let pieces = futures::stream::unfold(data, move |mut left: Bytes| async move {
            if left.is_empty() {
                return None;
            }
            if pause > 0 {
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
            if breaks && left.len() <= piece {
                return Some((Err(std::io::Error::other("the client is gone")), Bytes::new()));
            }
            let next = left.split_to(piece.min(left.len()));
            Some((Ok(next), left))
        });
        StreamingBlob::wrap(pieces)
    }

    async fn try_put(&mut self, Coming { path, cells, id }: Coming, breaks: bool) -> Ended {
        let length = (self.rng.below(4) > 0).then_some(i64::from(cells) * CELL as i64);
        let body = Some(self.body(id, 0, cells, breaks));
        let input = PutObjectInput { bucket: bucket(), key: key(path), body, content_length: length, ..Default::default() };
        match self.door.operations().put_object(request(input)).await {
            Ok(_) => Ended::Answered,
            Err(e) => Ended::Failed(failure(&e)),
        }
    }

    /// The same in two parts, completed or given up.
    async fn try_parts(&mut self, coming: Coming) -> Ended {
        match self.parts(coming).await {
            Ok(ended) => ended,
            Err(e) => Ended::Failed(failure(&e)),
        }
    }

    async fn parts(&mut self, Coming { path, cells, id }: Coming) -> S3Result<Ended> {
        let s3 = self.door.operations();
        let input = CreateMultipartUploadInput { bucket: bucket(), key: key(path), ..Default::default() };
        let upload = s3.create_multipart_upload(request(input)).await?.output.upload_id.unwrap_or_default();
        let half = 1 + self.rng.below(u64::from(cells) - 1) as u32;
        let mut parts = Vec::new();
        for (number, at, cells) in [(1, 0, half), (2, half, cells - half)] {
            let input = UploadPartInput {
                bucket: bucket(),
                key: key(path),
                upload_id: upload.clone(),
                part_number: number,
                body: Some(self.body(id, at, cells, false)),
                content_length: Some(i64::from(cells) * CELL as i64),
                ..Default::default()
            };
            let e_tag = s3.upload_part(request(input)).await?.output.e_tag;
            parts.push(CompletedPart { part_number: Some(number), e_tag, ..Default::default() });
        }
        if self.rng.below(4) == 0 {
            let input = AbortMultipartUploadInput { bucket: bucket(), key: key(path), upload_id: upload, ..Default::default() };
            s3.abort_multipart_upload(request(input)).await?;
            return Ok(Ended::Failed(Answer::Refused("given up".into())));
        }
        let multipart_upload = Some(CompletedMultipartUpload { parts: Some(parts) });
        let input =
            CompleteMultipartUploadInput { bucket: bucket(), key: key(path), upload_id: upload, multipart_upload, ..Default::default() };
        s3.complete_multipart_upload(request(input)).await?;
        Ok(Ended::Answered)
    }

    async fn delete(&mut self, path: usize) {
        self.window.begin(None);
        let call = self.recorder.call(self.number, Op::Delete { path });
        let input = DeleteObjectInput { bucket: bucket(), key: key(path), ..Default::default() };
        let done = self.door.operations().delete_object(request(input)).await;
        let answer = match (done, self.window.take().removed) {
            (Ok(_), Some(answer)) => answer,
            (Ok(_), None) => Answer::Wrong("a DELETE was acknowledged that committed nothing".into()),
            (Err(e), _) => failure(&e),
        };
        self.recorder.answer(call, answer);
    }

    async fn get(&mut self, path: usize) {
        self.window.begin(None);
        let lookup = self.recorder.call(self.number, Op::Lookup { path });
        // First cell and number of cells.
        let part = (self.rng.below(4) == 0).then(|| (self.rng.below(40) as u32, 1 + self.rng.below(40) as u32));
        let range = part.map(|(at, cells)| {
            let first = u64::from(at) * CELL as u64;
            Range::Int { first, last: Some(first + u64::from(cells) * CELL as u64 - 1) }
        });
        let input = GetObjectInput { bucket: bucket(), key: key(path), range, ..Default::default() };
        let got = self.door.operations().get_object(request(input)).await;
        let Some((ino, size)) = self.window.take().found else {
            let answer = match got {
                Ok(_) => Answer::Wrong("a GET was answered without a look at the name".into()),
                Err(e) if e.code().as_str() == "NoSuchKey" => Answer::Inode(None),
                Err(e) => failure(&e),
            };
            return self.recorder.answer(lookup, answer);
        };
        let (at, cells) = part.unwrap_or((0, (size / CELL as u64) as u32));
        // The bytes may be as old as the look at the name.
        let read = self.recorder.call_with(&lookup, Op::Read { ino, at, cells });
        self.recorder.answer(lookup, Answer::Inode(Some(ino)));
        let answer = match got {
            Ok(got) => self.bytes(at, got.output).await,
            Err(e) if e.code().as_str() == "InvalidRange" => Answer::Cells(Vec::new()),
            Err(e) => failure(&e),
        };
        self.recorder.answer(read, answer);
    }

    /// What the reply says was written in the cells from `at`.
    async fn bytes(&mut self, at: u32, reply: GetObjectOutput) -> Answer {
        let Some(mut body) = reply.body else { return Answer::Wrong("a GET without a body".into()) };
        let patience = if self.rng.below(8) == 0 { self.rng.below(4) } else { u64::MAX };
        let mut data = Vec::new();
        for _ in 0..patience {
            match body.next().await {
                Some(Ok(piece)) => data.extend_from_slice(&piece),
                Some(Err(e)) => return Answer::Unsure(e.to_string()),
                None if reply.content_length != Some(data.len() as i64) => {
                    return Answer::Wrong(format!("{} bytes came of {:?}", data.len(), reply.content_length));
                }
                None => return content::read(at, &data).map_or_else(Answer::Wrong, Answer::Cells),
            }
        }
        Answer::Unsure("the client left".into())
    }
}
