//! Two programs on one backend, as a deploy or a second port has them. Each is correct alone. Replica 0 runs the first, and replica 1
//! the second.

use crate::{
    build::app,
    generate, on_paused_clock,
    oracle::{Counts, Fault, ensure},
    print,
    program::{Program, Step},
    run::{Seen, on_replicas, send},
    search,
    site::Site,
};

type Case = ([Program; 2], Vec<Step>);

const PROMISES: [&str; 4] = [
    "shared between the programs",
    "withheld at another depth",
    "withheld on another route",
    "withheld with other ignored credentials",
];

/// Fails if a client receives a page that both programs refuse to that client without layers.
#[test]
fn response_stays_with_its_access_in_any_two_programs() {
    let print = |([first, second], steps): &Case| {
        format!("// replica 1\n{}\n// replica 0\n{}", print::case(second, &[]), print::case(first, steps))
    };
    search(generate::pair, |case, counts| on_paused_clock(check(case, counts))?, print, &PROMISES);
}

async fn check((programs, steps): &Case, counts: &mut Counts) -> Result<(), Fault> {
    let sites = programs.each_ref().map(Site::new);
    let requests = on_replicas(sites.each_ref(), steps).await.requests;
    let references = programs.each_ref().map(|program| app(&Site::new(program), None));
    let mut count = |name, applies| *counts.entry(name).or_default() += usize::from(applies);

    for seen in &requests {
        let uri = programs[0].uri(&seen.call);
        let mut is_refused = true;
        for reference in &references {
            is_refused &= send(reference.clone(), uri.clone(), seen.number, seen.call).await.source.is_none();
        }
        let is_foreign = |other: &Seen| other.call.replica != seen.call.replica;

        if let Some(source) = seen.source.map(|number| &requests[number]) {
            // No layer can tell such programs apart, so the guide gives them different names.
            let is_excused = is_foreign(source) && source.last_access() == seen.last_access();
            count("shared between the programs", is_foreign(source) && !is_refused);
            count("excused: the programs differ in nothing else", is_refused && is_excused);
            ensure(!is_refused || is_excused, "leaked page", seen, || format!("received that of #{}", source.number))?;
            continue;
        }

        let has_page =
            |other: &&Seen| is_foreign(other) && other.source.is_some() && programs[0].uri(&other.call) == uri;
        let stored = requests[..seen.number].iter().rfind(has_page).and_then(Seen::last_access);
        if let Some((own, other)) =
            seen.last_access().zip(stored).filter(|(own, other)| is_refused && own.name == other.name)
        {
            count("withheld at another depth", own.depth != other.depth);
            count("withheld on another route", own.depth == other.depth && own.route != other.route);
            count("withheld with other ignored credentials", own.depth == other.depth && own.ignored != other.ignored);
        }
    }
    Ok(())
}
