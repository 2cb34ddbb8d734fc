//! Draws programs and their requests. Each choice shrinks towards its first alternative.

use proptest::{bool::weighted, collection::vec, option, prelude::*, sample::select, strategy::Union};
use tower_singleflight::Mode;

use crate::{
    meaning::{NAME, is_true_of_authentication},
    program::{
        Call, FALLBACK, Identity, Invalidation, Layer, Limit, Method, Middleware, Mount, Program, RESOURCES, Resource,
        Router, Setting, Stack, Step,
    },
};

const MAX_LAYERS: usize = 3;
const CREDENTIALS: &[&str] = &["authorization", "cookie"];

/// Makes a request differ from the usual one. Faults show between requests that are equal or nearly so, so each has at most one of these.
const VARIATIONS: &[fn(&mut Call)] = &[
    |_| {},
    |call| (call.authorization, call.cookie) = (None, None),
    |call| call.authorization = call.authorization.xor(Some("Bearer ann")),
    |call| call.cookie = call.cookie.xor(Some("session=ann")),
    |call| call.authorization = Some("Bearer bob"),
    |call| call.cookie = Some("session=bob"),
    |call| call.language = Some("de"),
    |call| call.host = "two.test",
    |call| call.id = 2,
    |call| call.page = 2,
    |call| call.q = "jam",
];

/// The usual request for a resource, and its variation.
type Draft = (Call, fn(&mut Call));

/// Draws a program with its requests. `focus` selects a kind of setting that is frequent in it, so that its layers disagree about that.
pub fn case(focus: usize) -> impl Strategy<Value = (Program, Vec<Step>)> {
    with_steps(program(focus), |program| program)
}

/// Draws a program with a protected page, another build of it, and requests for the URIs of the first.
pub fn pair(focus: usize) -> impl Strategy<Value = ([Program; 2], Vec<Step>)> {
    let programs = (program(focus), select(CREDENTIALS), any::<bool>(), vec(edit(focus), 1..3));
    let programs = programs.prop_map(|(mut first, header, has_outer_layers, edits)| {
        // A fallback with a handler would refuse no path.
        first.resources[FALLBACK] = None;
        if let Some(resource) = &mut first.resources[0] {
            let layer =
                Layer { name: None, settings: vec![Setting::Identity(Identity::Ignore(header))], body_key: false };
            resource.get = vec![Middleware::Layer(layer), Middleware::Require(header, 401)];
        }

        let second = edits.into_iter().fold(first.clone(), |program, edit| edit.apply(program));
        if !has_outer_layers {
            first.routers[0].layers.clear();
        }
        [first, second]
    });
    let programs = programs.prop_filter("too many layers, or untrue settings", |both| both.iter().all(is_valid));
    with_steps(programs, |[first, _]| first)
}

/// A difference between two builds, on the way to their first resource.
#[derive(Clone, Debug)]
enum Edit {
    RemoveRoute,
    /// The authentication moves inside a layer with these settings.
    AuthenticateInside(Layer),
    RouteMiddleware(Stack),
    RouterMiddleware(Stack),
    WrapRouter(Stack),
}

impl Edit {
    fn apply(self, mut program: Program) -> Program {
        match (self, &mut program.resources[0]) {
            (Self::RemoveRoute, resource) => *resource = None,
            (Self::AuthenticateInside(layer), Some(resource)) => {
                resource.get.retain(|middleware| middleware.as_layer().is_none());
                resource.get.push(Middleware::Layer(layer));
            }
            (Self::RouteMiddleware(stack), Some(resource)) => resource.get = stack,
            (Self::RouterMiddleware(stack), _) => program.routers[0].layers = stack,
            (Self::WrapRouter(stack), _) => program.routers[0].mount = Mount::Service(stack),
            (Self::AuthenticateInside(_) | Self::RouteMiddleware(_), None) => {}
        }
        program
    }
}

fn edit(focus: usize) -> impl Strategy<Value = Edit> {
    prop_oneof![
        3 => Just(Edit::RemoveRoute),
        2 => layer(focus, Some(0)).prop_map(Edit::AuthenticateInside),
        1 => stack(focus, Some(0), 0.7).prop_map(Edit::RouteMiddleware),
        1 => stack(focus, None, 0.7).prop_map(Edit::RouterMiddleware),
        1 => stack(focus, None, 0.7).prop_map(Edit::WrapRouter),
    ]
}

/// Adds requests for the routes of the program that `target` selects.
fn with_steps<P: std::fmt::Debug>(
    programs: impl Strategy<Value = P>,
    target: fn(&P) -> &Program,
) -> impl Strategy<Value = (P, Vec<Step>)> {
    (vec(step(), 0..50), programs).prop_map(move |(steps, programs)| {
        let finish = |draft| finish(target(&programs), draft);
        let steps = steps.into_iter().map(|(reads, write, pause, restart)| Step {
            restart,
            pause,
            reads: reads.into_iter().filter_map(finish).collect(),
            write: write.and_then(finish),
        });
        let steps = steps.collect();
        (programs, steps)
    })
}

/// Gives a request the credentials that its route requires, and then varies it. Returns `None` if there is no such route.
fn finish(program: &Program, (mut call, vary): Draft) -> Option<Call> {
    for middleware in program.chain(call.resource, call.method)? {
        match middleware {
            Middleware::Require("cookie", _) => call.cookie = Some("session=ann"),
            Middleware::Require(..) => call.authorization = Some("Bearer ann"),
            _ => {}
        }
    }
    vary(&mut call);
    Some(call)
}

fn program(focus: usize) -> impl Strategy<Value = Program> {
    let resources =
        [0, 1, 2, FALLBACK].map(|index| option::weighted(if index == 0 { 0.99 } else { 0.7 }, resource(focus, index)));
    (resources, [0, 1, 2].map(|index| router(focus, index)), vec(setting(focus, None), 0..4), any::<bool>())
        .prop_map(|(resources, routers, base, with_state)| Program { base, resources, routers, with_state })
        .prop_filter("too many layers, or untrue settings", is_valid)
}

fn is_valid(program: &Program) -> bool {
    program.chains().all(|chain| {
        let layers = chain.iter().filter_map(|middleware| middleware.as_layer());
        layers.count() <= MAX_LAYERS && is_true_of_authentication(program, &chain)
    })
}

fn router(focus: usize, index: usize) -> BoxedStrategy<Router> {
    let mount = prop_oneof![Just(Mount::Merge), Just(Mount::Nest), stack(focus, None, 0.7).prop_map(Mount::Service)];
    (0..index.max(1), mount, stack(focus, None, 0.25), stack(focus, None, if index == 0 { 0.8 } else { 0.25 }))
        .prop_map(move |(parent, mount, route_layers, layers)| Router {
            parent: (index > 0).then_some(parent),
            mount,
            route_layers,
            layers,
        })
        .boxed()
}

fn resource(focus: usize, index: usize) -> BoxedStrategy<Resource> {
    let own = Some(index);
    let routers: usize = if index == FALLBACK { 1 } else { 3 };
    let search = (layer(focus, own), stack(focus, own, 0.1))
        .prop_map(|(layer, outer)| [vec![Middleware::Layer(Layer { body_key: true, ..layer })], outer].concat());
    (0..routers, stack(focus, own, 0.7), stack(focus, own, 0.4), option::weighted(0.4, search), weighted(0.1))
        .prop_map(|(router, get, put, search, varies)| Resource { router, get, put, search, varies })
        .boxed()
}

/// Draws a layer with this probability, and sometimes other middleware in front of it.
fn stack(focus: usize, resource: Option<usize>, probability: f64) -> BoxedStrategy<Stack> {
    let require = (select(CREDENTIALS), select(&[401, 303, 200][..]));
    let other =
        prop_oneof![Just(Middleware::Audit), require.prop_map(|(header, status)| Middleware::Require(header, status))];
    let layer = option::weighted(probability, layer(focus, resource));
    // Authentication on a router makes many requests bypass, which then test little.
    let other = option::weighted(if resource.is_some() { 0.4 } else { 0.15 }, other);
    (layer, other, weighted(0.6))
        .prop_map(|(mut layer, other, is_shared)| {
            // With the default identity, a layer behind authentication would never store anything.
            if is_shared && let (Some(layer), Some(Middleware::Require(header, _))) = (&mut layer, &other) {
                layer.settings.insert(0, Setting::Identity(Identity::Ignore(header)));
            }
            layer.map(Middleware::Layer).into_iter().chain(other).collect()
        })
        .boxed()
}

fn layer(focus: usize, resource: Option<usize>) -> impl Strategy<Value = Layer> {
    (option::weighted(0.15, select(&["second", NAME][..])), vec(setting(focus, resource), 0..4), weighted(0.05))
        .prop_map(|(name, mut settings, body_key)| {
            // Separately created layers with one name have one plain limit, in which the last number applies.
            settings.retain(|setting| name.is_none() || !matches!(setting, Setting::Limit(Limit::Plain(_))));
            Layer { name, settings, body_key }
        })
}

/// Draws a setting. On the route of a resource, its patterns name that resource.
fn setting(focus: usize, resource: Option<usize>) -> BoxedStrategy<Setting> {
    let own = resource.map_or(0..RESOURCES.len(), |index| index..index + 1);
    let identity = prop_oneof![
        1 => Just(Identity::Default),
        3 => select(CREDENTIALS).prop_map(Identity::Ignore),
        1 => select(CREDENTIALS).prop_map(Identity::PartitionBy),
    ];
    let limit = select(&[Limit::Plain(8), Limit::Plain(1), Limit::Named(8), Limit::Named(1)][..]);
    let invalidation = (option::of(weighted(0.25)), option::of((own.clone(), 0..RESOURCES.len())));

    let mut kinds = vec![
        (3, select(&[600, 5, 0][..]).prop_map(Setting::Ttl).boxed()),
        (1, Just(Setting::StaleWhileRevalidate(30)).boxed()),
        (3, select(&[Mode::On, Mode::Off, Mode::Shadow][..]).prop_map(Setting::Mode).boxed()),
        (9, identity.prop_map(Setting::Identity).boxed()),
        (5, select(vec![&["page"][..], &["page", "q"], &["q"]]).prop_map(Setting::OnlyQuery).boxed()),
        (2, Just(Setting::IgnoreHost).boxed()),
        (2, own.prop_map(Setting::PathPattern).boxed()),
        (2, Just(Setting::Language).boxed()),
        (2, Just(Setting::TrustVary).boxed()),
        (1, Just(Setting::Bypass).boxed()),
        (4, limit.prop_map(Setting::Limit).boxed()),
        (
            6,
            invalidation
                .prop_map(|(everything, rule)| Setting::Invalidation(Invalidation { everything, rule }))
                .boxed(),
        ),
    ];

    // The focus is chosen by the same weights, and then makes up more than half of all settings.
    let tickets: Vec<_> = (0..kinds.len()).flat_map(|kind| vec![kind; kinds[kind].0 as usize]).collect();
    kinds[tickets[focus % tickets.len()]].0 += tickets.len() as u32;
    Union::new_weighted(kinds).boxed()
}

fn step() -> impl Strategy<Value = (Vec<Draft>, Option<Draft>, u64, Option<usize>)> {
    let read = || draft(mostly(0.7, Method::Get, &[Method::Search("red"), Method::Search("blue"), Method::Head]));
    let reads = prop_oneof![vec(read(), 0..2), vec(read(), 0..8)];
    (
        reads,
        option::weighted(0.2, draft(Just(Method::Put))),
        mostly(0.85, 0, &[1, 7, 70]),
        option::weighted(0.25, 0..2_usize),
    )
}

fn draft(method: impl Strategy<Value = Method> + 'static) -> BoxedStrategy<Draft> {
    (
        method,
        mostly(0.6, 0, &[1, 50, 100]),
        0..2_usize,
        mostly(0.6, 0, &[1, 2, FALLBACK]),
        mostly(0.25, VARIATIONS[0], VARIATIONS),
    )
        .prop_map(|(method, delay_ms, replica, resource, variation)| {
            (
                Call {
                    delay_ms,
                    replica,
                    method,
                    resource,
                    host: "one.test",
                    id: 1,
                    page: 1,
                    q: "tea",
                    language: None,
                    authorization: None,
                    cookie: None,
                },
                variation,
            )
        })
        .boxed()
}

pub fn mostly<T: Copy + std::fmt::Debug>(probability: f64, usual: T, others: &'static [T]) -> impl Strategy<Value = T> {
    (weighted(1.0 - probability), select(others))
        .prop_map(move |(is_other, other)| if is_other { other } else { usual })
}
