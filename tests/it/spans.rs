//! The spans of the feature `tracing`.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, LazyLock, Mutex},
};

use axum::Router;
use http::Request;
use tokio::time::sleep;
use tower::ServiceBuilder;
use tower_http::trace::TraceLayer;
use tower_singleflight::{SingleflightLayer, backend::Memory};
use tracing::{
    Dispatch, Event, Subscriber,
    field::{Field, Visit},
    info_span,
    span::{Attributes, Id, Record},
};
use tracing_subscriber::{
    Layer,
    layer::{Context, SubscriberExt},
    registry::{LookupSpan, Scope},
};

use crate::http::support::{get_with, secs, send, send_all};

#[derive(Clone, Debug, Default)]
struct Span {
    name: &'static str,
    fields: Fields,
    /// The spans to which it is linked.
    follows: Vec<u64>,
}

#[derive(Clone, Debug, Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name(), format!("{value:?}").trim_matches('"').to_owned());
    }
}

/// Keeps all spans, and the spans around each event.
#[derive(Clone, Default)]
struct Spans {
    spans: Arc<Mutex<BTreeMap<u64, Span>>>,
    events: Arc<Mutex<Vec<Vec<u64>>>>,
}

impl<S: Subscriber + for<'s> LookupSpan<'s>> Layer<S> for Spans {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, _: Context<'_, S>) {
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        let span = Span { name: attributes.metadata().name(), fields, follows: Vec::new() };
        self.spans.lock().unwrap().insert(id.into_u64(), span);
    }

    fn on_record(&self, id: &Id, record: &Record<'_>, _: Context<'_, S>) {
        record.record(&mut self.spans.lock().unwrap().get_mut(&id.into_u64()).unwrap().fields);
    }

    fn on_follows_from(&self, id: &Id, follows: &Id, context: Context<'_, S>) {
        assert!(context.span(follows).is_some(), "a link to a closed span is lost");
        self.spans.lock().unwrap().get_mut(&id.into_u64()).unwrap().follows.push(follows.into_u64());
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let scope = context.event_scope(event).into_iter().flat_map(Scope::from_root);
        self.events.lock().unwrap().push(scope.map(|span| span.id().into_u64()).collect());
    }
}

impl Spans {
    fn install() -> (Self, tracing::subscriber::DefaultGuard) {
        // With a single subscriber, the first thread that reaches a span decides if it is enabled. Other tests have no subscriber.
        static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(tracing_subscriber::registry()));
        LazyLock::force(&SECOND);
        let spans = Self::default();
        let subscriber = tracing_subscriber::registry().with(spans.clone());
        (spans, tracing::subscriber::set_default(subscriber))
    }

    /// Returns the finished spans of the layer with their ids.
    fn of_layer(&self) -> Vec<(u64, Span)> {
        let spans = self.spans.lock().unwrap();
        spans.iter().filter(|(_, span)| span.name == "singleflight").map(|(id, span)| (*id, span.clone())).collect()
    }
}

/// Returns a replica whose requests have a span, and whose handler writes to the log after a second.
fn app(memory: Memory) -> Router {
    app_with(SingleflightLayer::new(memory, "catalog").ttl(secs(60)))
}

fn app_with(layer: SingleflightLayer) -> Router {
    let trace = TraceLayer::new_for_http().make_span_with(|request: &Request<_>| {
        let id = request.headers().get("x-request-id").map(|id| id.to_str().unwrap().to_owned());
        info_span!("request", id, singleflight = tracing::field::Empty)
    });
    let handler = async || {
        sleep(secs(1)).await;
        tracing::info!("loaded");
        "a product"
    };
    Router::new().fallback(handler).layer(ServiceBuilder::new().layer(trace).layer(layer))
}

fn trace_id(number: usize) -> String {
    format!("{:032x}", number + 1)
}

/// Fails if the log of a handler lacks the span of its request, or if a waiting request cannot be followed to the work.
#[tokio::test(start_paused = true)]
async fn followers_are_linked_to_the_trace_of_the_leader() {
    let (spans, _subscriber) = Spans::install();
    let memory = Memory::new();
    let apps = [app(memory.clone()), app(memory.clone()), app(memory.replica())];
    let requests = apps.iter().enumerate().map(|(number, app)| {
        let mut request = get_with("http://a.test/", "x-request-id", &number.to_string());
        let header = format!("00-{}-00f067aa0ba902b7-01", trace_id(number));
        request.headers_mut().insert("traceparent", header.parse().unwrap());
        (app.clone(), request)
    });
    send_all(requests).await;

    let own = spans.of_layer();
    let outcome = |outcome: &str| own.iter().find(|(_, span)| span.fields.0["outcome"] == outcome).unwrap().clone();
    let [(leader, led), (_, joined), (_, followed)] = ["led", "joined", "followed"].map(outcome);
    assert_eq!(own.len(), 3);
    for span in [&led, &joined, &followed] {
        assert_eq!((&*span.fields.0["layer"], &*span.fields.0["waited_ms"]), ("catalog", "1000"));
        assert_eq!(span.fields.0["key"], led.fields.0["key"]);
    }
    assert_eq!(joined.follows, [leader]);
    for follower in [joined, followed] {
        assert_eq!(follower.fields.0["leader_trace"], trace_id(0));
    }
    let all = spans.spans.lock().unwrap().clone();
    let events = spans.events.lock().unwrap().clone();
    let request = events.iter().find(|scope| scope.contains(&leader)).expect("the handler runs within the span");
    assert_eq!(all[&request[0]].fields.0["id"], "0");
    let outcomes: Vec<_> =
        all.values().filter(|span| span.name == "request").map(|span| &*span.fields.0["singleflight"]).collect();
    assert_eq!(outcomes, ["led", "joined", "followed"]);
}

/// Fails if each hit has a span: a busy service would write thousands a second.
#[tokio::test(start_paused = true)]
async fn hit_has_no_span() {
    let memory = Memory::new();
    let [app, other] = [app(memory.clone()), app(memory.replica())];
    let request = || get_with("http://a.test/", "x-request-id", "7");
    send(&app, request()).await;
    let (spans, _subscriber) = Spans::install();
    for app in [&app, &other] {
        send(app, request()).await;
    }
    assert!(spans.of_layer().is_empty());
    let requests = spans.spans.lock().unwrap().clone();
    assert!(requests.values().all(|span| span.fields.0["singleflight"] == "hit"), "{requests:?}");
    assert_eq!(requests.len(), 2);
}

/// Fails if the span of a request lasts until its stale response was refreshed, or if the log of that work has no span.
#[tokio::test(start_paused = true)]
async fn refresh_has_its_own_span() {
    let (spans, _subscriber) = Spans::install();
    let layer = SingleflightLayer::new(Memory::new(), "catalog").ttl(secs(1)).stale_while_revalidate(secs(60));
    let app = app_with(layer);
    for _ in 0..2 {
        send(&app, get_with("http://a.test/", "x-request-id", "7")).await;
        sleep(secs(2)).await;
    }
    let events = spans.events.lock().unwrap().clone();
    let all = spans.spans.lock().unwrap().clone();
    let names = |scope: &Vec<u64>| scope.iter().map(|id| all[id].name).collect::<Vec<_>>();
    // Without those of `TraceLayer`.
    let events: Vec<_> = events.into_iter().filter(|scope| names(scope) != ["request"]).collect();
    assert_eq!(events.iter().map(names).collect::<Vec<_>>(), [vec!["request", "singleflight"], vec!["refresh"]]);
    assert_eq!(all[&events[1][0]].follows.len(), 1);
}
