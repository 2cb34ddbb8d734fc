//! Prints a program as Rust, with its requests.

use crate::{
    meaning::{NAME, TTL},
    program::{Call, FALLBACK, Identity, Invalidation, Limit, Middleware, Mount, Program, RESOURCES, Setting, Step},
};

pub fn case(program: &Program, steps: &[Step]) -> String {
    let mut lines = vec![
        format!("let layer = {}{};", new_layer(NAME), settings(program, &program.base)),
        format!("let app = {};", service(program, 0, 1)),
    ];

    let mut numbers = 0..;
    for step in steps {
        if step.pause > 0 {
            lines.push(format!("// {} s pass", step.pause));
        }
        lines.extend(step.restart.map(|replica| format!("// replica {replica} restarts")));
        for ((index, call), number) in step.calls().enumerate().zip(&mut numbers) {
            lines.push(format!("// {} #{number} {}", if index == 0 { "then" } else { "with" }, request(program, call)));
        }
    }
    lines.join("\n")
}

fn request(program: &Program, call: &Call) -> String {
    let (method, body) = call.method.name_and_body();
    let mut parts = vec![format!("on replica {}: {method} {}{}", call.replica, call.host, program.uri(call))];
    parts.extend(call.headers().map(|(name, value)| format!("{name}: {value}")));
    parts.extend((!body.is_empty()).then(|| format!("body {body:?}")));
    parts.extend((call.delay_ms > 0).then(|| format!("after {} ms", call.delay_ms)));
    parts.join(", ")
}

fn service(program: &Program, index: usize, depth: usize) -> String {
    let router = router(program, index, depth) + if program.with_state { ".with_state(())" } else { "" };
    let wrappers = program.routers[index].wrappers().iter();
    wrappers.fold(router, |inner, wrapper| format!("{}.layer({inner})", middleware(program, wrapper)))
}

fn router(program: &Program, index: usize, depth: usize) -> String {
    let calls = |method, stack: &[Middleware]| -> Vec<_> {
        stack.iter().map(|each| format!(".{method}({})", middleware(program, each))).collect()
    };

    let mut lines = vec!["Router::new()".to_owned()];
    for (number, resource) in program.resources_in(index) {
        let read = if resource.varies { "read_with_vary" } else { "read" };
        let mut methods = format!("get({read}){}", calls("layer", &resource.get).concat());
        methods += &format!(".merge(put(write){})", calls("layer", &resource.put).concat());
        if let Some(search) = &resource.search {
            methods += &format!(".merge(post({read}){})", calls("layer", search).concat());
        }
        lines.push(match number {
            FALLBACK => format!(".fallback_service({methods})"),
            _ => format!(".route(\"/{}/{{id}}\", {methods})", RESOURCES[number]),
        });
    }
    lines.extend(program.children(index).map(|child| match program.routers[child].mount {
        Mount::Merge => format!(".merge({})", router(program, child, depth + 1)),
        Mount::Nest => format!(".nest(\"/r{child}\", {})", router(program, child, depth + 1)),
        Mount::Service(_) => format!(".nest_service(\"/r{child}\", {})", service(program, child, depth + 1)),
    }));

    if program.has_routes(index) {
        lines.extend(calls("route_layer", &program.routers[index].route_layers));
    }
    lines.extend(calls("layer", &program.routers[index].layers));
    lines.join(&format!("\n{}", "    ".repeat(depth)))
}

fn middleware(program: &Program, middleware: &Middleware) -> String {
    match middleware {
        Middleware::Audit => "from_fn(audit)".into(),
        Middleware::Require(header, status) => format!("require({header:?}, {status})"),
        Middleware::Layer(layer) => {
            let body_key = if layer.body_key { ".body_key(BodyKey::digest())" } else { "" };
            layer.name.map_or("layer.clone()".into(), new_layer) + &settings(program, &layer.settings) + body_key
        }
    }
}

fn new_layer(name: &str) -> String {
    format!("SingleflightLayer::new(backend.clone(), {name:?}).ttl(secs({}))", TTL.as_secs())
}

fn settings(program: &Program, settings: &[Setting]) -> String {
    let call = |&setting| match setting {
        Setting::Ttl(seconds) => format!(".ttl(secs({seconds}))"),
        Setting::StaleWhileRevalidate(seconds) => format!(".stale_while_revalidate(secs({seconds}))"),
        Setting::Mode(mode) => format!(".mode(Mode::{mode:?})"),
        Setting::Identity(Identity::Default) => ".identity(Identity::new())".into(),
        Setting::Identity(Identity::Ignore(header)) => format!(".identity(Identity::new().ignore_header({header:?}))"),
        Setting::Identity(Identity::PartitionBy(header)) => {
            format!(".identity(Identity::new().partition_by(|head| head.headers.get({header:?}).cloned()))")
        }
        Setting::OnlyQuery(names) => format!(".key(|key| key.only_query({names:?}))"),
        Setting::IgnoreHost => ".key(|key| key.ignore_host())".into(),
        Setting::PathPattern(resource) => {
            format!(".key(|key| key.path_pattern({:?}))", program.path(resource, "{_id}"))
        }
        Setting::TrustVary => ".key(|key| key.trust_vary())".into(),
        Setting::Language => ".key(|key| key.header(\"accept-language\"))".into(),
        Setting::Bypass => ".key(|key| key.bypass())".into(),
        Setting::Limit(Limit::Plain(limit)) => format!(".max_executions({limit})"),
        Setting::Limit(Limit::Named(limit)) => {
            format!(".max_executions(ExecutionLimit::named(\"db{limit}\", {limit}))")
        }
        Setting::Invalidation(Invalidation { everything, rule }) => {
            let everything =
                everything.map_or("", |everything| if everything { ".everything()" } else { ".own_uri()" });
            let route =
                |(write, read)| format!(".route({:?}, [{:?}])", program.path(write, "{id}"), program.target(read));
            format!(".invalidation(Invalidation::new(){everything}{})", rule.map(route).unwrap_or_default())
        }
    };
    settings.iter().map(call).collect()
}
