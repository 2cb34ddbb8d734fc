//! Sends a request whose handler produces its body in parts.

use std::sync::{Arc, atomic::Ordering};

use axum::{
    BoxError, Router,
    body::{Body, Bytes},
    http,
    response::{IntoResponse, Response},
};
use http_body_util::{BodyExt, channel::Channel};
use tower::ServiceExt;

use crate::{
    Replica, Work,
    commands::{Download, Served, Stream},
    header_map, lines, outcome,
};

impl Replica {
    pub async fn stream(&self, stream: Stream) -> Result<Served<Download>, BoxError> {
        let expected = parts(&stream).concat();
        let mut request = http::Request::get(&stream.uri).body(Body::empty())?;
        self.add_own_header(request.headers_mut());
        let work = Arc::clone(&self.work);
        let app = Router::new().fallback(async move || produce(work, stream).await).layer(self.layer("plain"));

        self.work.received.store(0, Ordering::Relaxed);
        let (head, mut body) = app.oneshot(request).await?.into_parts();
        let mut data = Vec::new();
        let mut trailers = Vec::new();
        while let Some(Ok(frame)) = body.frame().await {
            data.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            trailers.extend(frame.trailers_ref().map(lines).unwrap_or_default());
            self.work.received.store(data.len(), Ordering::Relaxed);
        }

        let content = Download { headers: lines(&head.headers), is_whole: data == expected, trailers };
        Ok(Served { outcome: outcome(&head), content })
    }
}

/// Returns a response whose body continues as far as the test allows.
async fn produce(work: Arc<Work>, stream: Stream) -> Response {
    work.run(()).await;

    let headers = header_map(stream.headers.clone());
    let (mut sender, body) = Channel::<Bytes, BoxError>::new(1);
    let mut allowed = work.allowed_parts.subscribe();
    tokio::spawn(async move {
        for (number, part) in parts(&stream).into_iter().enumerate() {
            allowed.wait_for(|allowed| *allowed > number).await.ok()?;
            if stream.breaks_before == Some(number) {
                sender.abort("the test breaks this body".into());
                return None;
            }
            sender.send_data(part.into()).await.ok()?;
        }
        sender.send_trailers(header_map(stream.trailers)).await.ok()
    });
    (headers, Body::new(body)).into_response()
}

/// Returns the parts of a body. Their pattern has a prime length, so that bytes at a wrong position show.
fn parts(stream: &Stream) -> Vec<Vec<u8>> {
    let pattern = Vec::from_iter(0..251);
    stream.parts.iter().map(|&length| pattern.repeat(length / pattern.len() + 1)[..length].to_vec()).collect()
}
