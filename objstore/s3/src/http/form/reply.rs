//! The response to a successful form upload, as the form's `success_action_*` fields choose it.

use super::multipart::Fields;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderValue, LOCATION};
use hyper::{Response, StatusCode};
use s3s::xml::Serializer;
use s3s::{Body, S3Error, S3Result};

/// Turns the response to the PutObject into the form's. `location` is the object's URL.
pub fn finish(mut response: Response<Body>, fields: &Fields, location: &str) -> S3Result<Response<Body>> {
    let field = |name: &str| fields.get(name).map_or("", String::as_str);
    let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok()).unwrap_or("").to_string();
    let object = [("bucket", field("bucket")), ("key", field("key")), ("etag", &etag)];
    let redirect = ["success_action_redirect", "redirect"].into_iter().find_map(|name| redirect(field(name), &object));

    *response.status_mut() = match field("success_action_status") {
        _ if redirect.is_some() => StatusCode::SEE_OTHER,
        "200" => StatusCode::OK,
        "201" => StatusCode::CREATED,
        _ => StatusCode::NO_CONTENT,
    };
    response.headers_mut().remove(CONTENT_LENGTH);
    response.headers_mut().extend(redirect.or_else(|| location.try_into().ok()).map(|url| (LOCATION, url)));

    if response.status() == StatusCode::CREATED {
        let mut xml = Vec::new();
        let mut serializer = Serializer::new(&mut xml);
        let elements = [("Location", location), ("Bucket", field("bucket")), ("Key", field("key")), ("ETag", &etag)];
        serializer
            .decl()
            .and_then(|()| serializer.element("PostResponse", |s| elements.iter().try_for_each(|(name, text)| s.content(name, *text))))
            .map_err(S3Error::internal_error)?;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
        *response.body_mut() = xml.into();
    }
    Ok(response)
}

/// `url` with the object's fields in its query. An invalid URL is ignored, as on AWS.
fn redirect(url: &str, object: &[(&str, &str)]) -> Option<HeaderValue> {
    if !url.starts_with("http://") && !url.starts_with("https://") {
        return None;
    }
    let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(object).finish();
    format!("{url}{}{query}{fragment}", if url.contains('?') { '&' } else { '?' }).try_into().ok()
}
