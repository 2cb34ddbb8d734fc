//! Builds the replicas of a shop, sends them its traffic on a fixed schedule, and records what the clients see.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Extension, Router,
    body::{Body, Bytes, HttpBody},
    extract::Request,
    http::{Method, StatusCode},
    response::{IntoResponse, Response},
    routing::{get, put},
};
use http_body_util::{BodyExt, channel::Channel};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tower::ServiceExt;
use tower_singleflight::{CacheTags, Handle, Invalidation, PurgeTags, Share, SingleflightLayer, backend::Memory};

use super::shop::{
    Call, Change, Database, Ending, HOSTS, Mount, PAGE_ROUTES, Page, Read, STALE, Shop, Staleness, Tagged, WORK,
    WRITE_ROUTES, Write,
};

/// The length of a step, and the time within it at which the write starts.
pub const STEP_MS: u64 = 900;
pub const WRITE_MS: u64 = 50;

const LINES: [&str; 2] = ["working\n", "done\n"];

pub struct History {
    /// In the same order for each variant of a shop.
    pub reads: Vec<Seen>,
    /// For each write, when its client saw the end of the response, and what it received.
    pub writes: Vec<(Instant, (u16, String))>,
}

pub struct Seen {
    pub step: usize,
    pub read: Read,
    pub start: Instant,
    /// The number of writes that had completed at the start.
    pub completed: usize,
    /// The number of writes that had committed at the end.
    pub committed: usize,
    pub response: (u16, String),
    pub is_hit: bool,
}

struct Site {
    shop: Shop,
    states: Vec<Database>,
    commits: AtomicUsize,
    executions: AtomicUsize,
    writes: Mutex<Vec<(Instant, (u16, String))>>,
}

pub async fn history(shop: &Shop, has_layer: bool) -> History {
    let site = Arc::new(Site {
        shop: shop.clone(),
        states: shop.states(),
        commits: AtomicUsize::new(0),
        executions: AtomicUsize::new(0),
        writes: Mutex::default(),
    });
    let memory = Memory::new();
    let backends = [memory.replica(), memory.replica(), memory];
    let layers = backends.each_ref().map(|backend| has_layer.then(|| site.layer(backend)));
    let apps = [0, 1].map(|replica| site.app(layers[replica].as_ref(), &backends[replica]));

    let mut reads = Vec::new();
    let mut start = Instant::now();
    for (index, step) in shop.steps.iter().enumerate() {
        start += Duration::from_millis(step.pause_ms);
        let at = |ms| start + Duration::from_millis(ms);
        let visit = |time, read: Read| Arc::clone(&site).visit(apps[read.replica].clone(), index, time, read);
        let visitors: Vec<_> =
            step.visitors.iter().map(|&(ms, read)| tokio::spawn(visit(at(WRITE_MS + ms), read))).collect();

        reads.push(visit(start, step.own).await);
        if let Some(write) = step.write {
            sleep_until(at(WRITE_MS)).await;
            let response = match write.ending {
                Ending::Job(call) => {
                    site.job(layers[write.replica].as_ref().map(SingleflightLayer::handle), write.change, call).await;
                    (0, String::new())
                }
                _ => site.submit(apps[write.replica].clone(), write).await,
            };
            site.writes.lock().unwrap().push((Instant::now(), response));
            reads.push(visit(start, step.own).await);
        }
        for visitor in visitors {
            reads.push(visitor.await.unwrap());
        }
        start = at(STEP_MS);
    }
    History { reads, writes: site.writes.lock().unwrap().clone() }
}

/// The extension of a read only repeats its URI.
fn new_layer(backend: &Memory) -> SingleflightLayer {
    SingleflightLayer::new(backend.clone(), "shop").ignore_extensions([std::any::type_name::<Read>()])
}

impl Site {
    fn layer(&self, backend: &Memory) -> SingleflightLayer {
        let everything = Invalidation::new().everything();
        let invalidation = self.shop.patterns().fold(everything, |invalidation, (write, targets)| {
            invalidation.route(&write, targets.iter().map(String::as_str).collect::<Vec<_>>())
        });

        let mut layer = new_layer(backend).ttl(Duration::from_secs(60));
        if self.shop.caches_404 {
            let minute = Share::For(Duration::from_secs(60));
            layer = layer.share(move |head| if head.status == 404 { minute } else { Share::Default });
        }
        match self.shop.staleness {
            Staleness::None => layer.invalidation(invalidation),
            Staleness::Window => layer.stale_while_revalidate(STALE).invalidation(invalidation),
            Staleness::Expire => layer.stale_while_revalidate(STALE).invalidation(invalidation.expiring()),
        }
    }

    fn app(self: &Arc<Self>, layer: Option<&SingleflightLayer>, backend: &Memory) -> Router {
        let site = Arc::clone(self);
        let read = get(move |Extension(read)| site.read(read));
        let site = Arc::clone(self);
        let write = put(move |Extension(write)| site.write(write));

        let pages = PAGE_ROUTES.map(|route| (route, &read, false));
        let writes = WRITE_ROUTES.map(|(route, _)| (route, &write, true));
        let mut router = Router::new();
        for (route, methods, is_write) in pages.into_iter().chain(writes) {
            let inner = self.shop.inner.filter(|inner| inner.route == route && (inner.wraps_write || !is_write));
            let methods = layer.zip(inner).into_iter().fold(methods.clone(), |methods, (layer, inner)| {
                let layer = if inner.is_clone { layer.clone() } else { new_layer(backend) };
                methods.layer(layer.ttl(Duration::from_secs(600)))
            });
            router = router.route(route, methods);
        }

        let wrap = |router| layer.cloned().into_iter().fold(router, Router::layer);
        let app = match self.shop.mount {
            Mount::Root => wrap(router),
            Mount::LayerInsideNest => Router::new().nest(self.shop.prefix(), wrap(router)),
            Mount::LayerOutsideNest => wrap(Router::new().nest(self.shop.prefix(), router)),
        };
        app.with_state(())
    }

    async fn read(self: Arc<Self>, read: Read) -> Response {
        let (status, body) = self.shop.render(&self.states[self.commits.load(Relaxed)], &read);
        sleep(WORK).await;

        let status = StatusCode::from_u16(status).unwrap();
        let has_tags = self.shop.tagged == Tagged::All || (self.shop.tagged == Tagged::Successes && status == 200);
        let tags = has_tags.then(|| CacheTags::new(read.page.tags()));
        let location = status.is_redirection().then(|| [("location", body.clone())]);
        let execution = [("x-execution", self.executions.fetch_add(1, Relaxed).to_string())];
        (status, tags, location, execution, body).into_response()
    }

    async fn write(self: Arc<Self>, Write { change, ending, returns_tags, .. }: Write) -> Response {
        let slug = self.states[self.commits.load(Relaxed) + 1].slug;
        let location = match (change, ending) {
            (Change::Rename(_), _) if !ending.is_unknown() => Some(Page::Article(slug)),
            (_, Ending::Status(303)) => Some(Page::Offers),
            _ => None,
        };
        let location = location.map(|page| [("location", self.shop.path(page))]);
        let tags = returns_tags.then(|| PurgeTags::new(change.tags()));

        let response = match ending {
            Ending::Status(status) => {
                self.commit_after(10).await;
                StatusCode::from_u16(status).unwrap().into_response()
            }
            Ending::Queued(ms) => {
                tokio::spawn(async move { self.commit_after(ms).await });
                StatusCode::ACCEPTED.into_response()
            }
            Ending::Streamed { commit_ms, has_length } => {
                let (mut sender, body) = Channel::<Bytes>::new(LINES.len());
                tokio::spawn(async move {
                    sender.send_data(LINES[0].into()).await.unwrap();
                    self.commit_after(commit_ms).await;
                    sleep(WORK).await;
                    sender.send_data(LINES[1].into()).await.unwrap();
                });
                (has_length.then(|| [("content-length", LINES.concat().len())]), Body::new(body)).into_response()
            }
            Ending::Job(_) => unreachable!("a job sends no request"),
        };
        (tags, location, response).into_response()
    }

    async fn commit_after(&self, ms: u64) {
        sleep(Duration::from_millis(ms)).await;
        self.commits.fetch_add(1, Relaxed);
    }

    async fn job(&self, handle: Option<Handle>, change: Change, call: Call) {
        let states = &self.states[self.commits.load(Relaxed)..];
        self.commit_after(10).await;

        let Some(handle) = handle else { return };
        let handle = if self.shop.staleness == Staleness::Expire { handle.expiring() } else { handle };
        match call {
            Call::ApplyRules => {
                handle.apply_rules(Method::PUT, &self.shop.path_of_write(change, &states[0])).await.unwrap();
            }
            Call::InvalidatePath => {
                for page in Page::ALL {
                    let read = Read { replica: 0, host: HOSTS[0], page, query: "" };
                    if self.shop.render(&states[0], &read) != self.shop.render(&states[1], &read) {
                        handle.invalidate_path(&self.shop.path(page)).await.unwrap();
                    }
                }
            }
            Call::PurgeTag => {
                for tag in change.tags() {
                    handle.purge_tag(tag).await.unwrap();
                }
            }
        }
    }

    async fn submit(&self, app: Router, write: Write) -> (u16, String) {
        let path = self.shop.path_of_write(write.change, &self.states[self.commits.load(Relaxed)]);
        send(app, Request::put(path).header("host", write.host).extension(write)).await.0
    }

    async fn visit(self: Arc<Self>, app: Router, step: usize, time: Instant, read: Read) -> Seen {
        // The writer's next request must not yield first, or an invalidation that was left to a task could overtake it.
        if time > Instant::now() {
            sleep_until(time).await;
        }
        let start = Instant::now();
        let completed = self.writes.lock().unwrap().len();
        let finished = self.executions.load(Relaxed);

        let request = Request::get(self.shop.path(read.page) + read.query).header("host", read.host).extension(read);
        let (response, execution) = send(app, request).await;
        let is_hit = execution.is_some_and(|execution| execution < finished);
        Seen { step, read, start, completed, committed: self.commits.load(Relaxed), response, is_hit }
    }
}

/// Returns the status and the body of the response, and the number of the execution that made it.
async fn send(app: Router, request: http::request::Builder) -> ((u16, String), Option<usize>) {
    let receive = async {
        let (head, mut body) = app.oneshot(request.body(Body::empty()).unwrap()).await.unwrap().into_parts();
        let number = |name| head.headers.get(name).map(|value| value.to_str().unwrap().parse::<usize>().unwrap());

        // With a declared length, the last byte ends the response, and a server need not poll the body again.
        let mut text = String::new();
        while !body.is_end_stream()
            && number("content-length") != Some(text.len())
            && let Some(frame) = body.frame().await
        {
            text += &String::from_utf8_lossy(&frame.unwrap().into_data().unwrap_or_default());
        }
        ((head.status.as_u16(), text), number("x-execution"))
    };
    timeout(Duration::from_secs(600), receive).await.expect("a request hangs")
}
