//! Tells a person what happened around a violation.

use std::ops::Range;

use crate::{
    clock::{Ms, Time},
    history::{End, Execution, FOREVER, Finish, History, Request},
    log::Line,
    oracle::{Evidence, Violation},
    page::Page,
    scenario::TRAFFIC,
};

/// The number of requests for a page that are shown at each end of a violation.
const ENDS: usize = 12;

/// The time that is shown before and after a violation on one page.
const CONTEXT: Ms = 500;

type Event = (Ms, String);

pub fn timeline(evidence: &Evidence<'_>, log: &[Line], violation: &Violation) -> String {
    let (heading, mut events) = match violation.page {
        Some(page) => {
            (format!("{:>9}  what happened to {page} with the layer", "time"), of_page(evidence, page, &violation.span))
        }
        None => (TABLE.to_owned(), by_second(evidence)),
    };

    let episodes = evidence.scenario.episodes.iter().map(|episode| (episode.span.start, format!("* {episode}")));
    events.extend(episodes);
    events.extend(evidence.scenario.job.map(|(page, at)| (at, format!("* a job changes {page}"))));
    events.extend(log.iter().map(|line| (line.at, format!("* log of process {}: {:.160}", line.process, line.text))));
    events.sort_by_key(|(at, _)| *at);

    let lines = events.iter().map(|(at, text)| format!("\n{:>9}  {text}", Time(*at)));
    format!("{}\n\n{heading}{}", evidence.scenario, lines.collect::<String>())
}

const TABLE: &str = "                        with the layer                 without it
   second  clients  served  queries  in database  served  queries  in database";

/// Counts the clients that arrive in each second, those of them that are served, and the queries that start in it.
fn by_second(evidence: &Evidence<'_>) -> Vec<Event> {
    let row = |start: Ms| {
        let second = start..start + 1000;
        let has_arrived = |visit: usize| second.contains(&evidence.visits[visit].at);
        let columns = |history: &History| {
            let served = history.requests.iter().filter(|request| has_arrived(request.visit) && request.is_served());
            let executions = history.executions.iter();
            let queries =
                executions.clone().filter(|execution| execution.read_at.is_some_and(|at| second.contains(&at)));
            let inside = executions
                .filter(|execution| (execution.start..execution.left_database.unwrap_or(FOREVER)).contains(&start));
            format!("{:>8} {:>8} {:>12}", served.count(), queries.count(), inside.count())
        };
        let clients = (0..evidence.visits.len()).filter(|visit| has_arrived(*visit)).count();
        (start, format!("{clients:>7}{}{}", columns(evidence.with), columns(evidence.without)))
    };
    (0..TRAFFIC.end).step_by(1000).map(row).collect()
}

fn of_page(evidence: &Evidence<'_>, page: Page, span: &Range<Ms>) -> Vec<Event> {
    let history = evidence.with;
    let executions =
        history.executions.iter().enumerate().filter(|(_, execution)| execution.page == page && !execution.is_write);
    let requests = history.requests.iter().filter(|request| request.page == page && !request.is_write);
    let is_near = |(at, _): &Event| *at + CONTEXT >= span.start && *at <= span.end + CONTEXT;
    let mut events: Vec<_> = requests.map(of_request).filter(is_near).collect();
    events.sort_by_key(|(at, _)| *at);
    if events.len() > 2 * ENDS + 1 {
        let skipped = ENDS..events.len() - ENDS;
        let gap = (events[ENDS].0, format!("... {} more requests", skipped.len()));
        let offending: Vec<_> = events[skipped.clone()].iter().filter(|(at, _)| *at == span.end).cloned().collect();
        events.splice(skipped, [gap].into_iter().chain(offending));
    }

    // The reason for an execution lies in what its request has waited for.
    let started = executions.clone().filter(|(_, execution)| (span.start..=span.end).contains(&execution.start));
    let since = started.map(|(_, execution)| evidence.caller(execution).start).fold(span.start, Ms::min);
    let steps = executions.flat_map(|(id, execution)| of_execution(id, execution, evidence.caller(execution)));
    events.extend(steps.filter(|(at, _)| *at + CONTEXT >= since && *at <= span.end + CONTEXT));

    // A write to another page can still end the flight, through a tag or a purge of everything.
    let writes = history.executions.iter().filter(|write| write.is_write && write.page != page);
    let ends =
        writes.map(|write| (write.ended_at(), format!("* PUT {} on process {} ends", write.page, write.process)));
    events.extend(ends.filter(|(at, _)| *at >= since.min(span.end.saturating_sub(CONTEXT)) && *at <= span.end));

    for change in history.changes.iter().filter(|change| change.page == page && change.committed <= span.end) {
        let write = &history.executions[change.execution];
        let answer =
            history.requests[write.request].head.map_or("no response".to_owned(), |head| head.status.to_string());
        let text = format!(
            "* PUT {} on process {} commits, visible at {}: {answer}",
            write.page,
            write.process,
            Time(change.visible)
        );
        events.extend((change.visible + CONTEXT >= since).then_some((change.committed, text)));
    }
    events
}

fn of_execution(id: usize, execution: &Execution, caller: &Request) -> Vec<Event> {
    let finish = |finish| match finish {
        Finish::Whole => "has produced its body",
        Finish::Failed => "fails",
        Finish::BodyBroke => "breaks off",
        Finish::Cancelled => "is cancelled",
    };
    let start = format!("starts on process {} for the request of {}", execution.process, Time(caller.start));
    let steps = [
        Some((execution.start, &*start)),
        execution.stalled_at.map(|at| (at, "stalls")),
        execution.end.map(|(at, end)| (at, finish(end))),
    ];
    steps.into_iter().flatten().map(|(at, step)| (at, format!("execution {id} {step}"))).collect()
}

fn of_request(request: &Request) -> Event {
    let head = request.head.map_or("no head".to_owned(), |head| {
        let execution = head.execution.map(|id| format!(" of execution {id}")).unwrap_or_default();
        let outcome = head.outcome.map(|outcome| format!(" ({outcome})")).unwrap_or_default();
        format!("{}{execution}{outcome} at {}", head.status, Time(head.at))
    });
    let end = match request.end.map(|(_, end)| end) {
        Some(End::Whole) => "whole",
        Some(End::Cut) => "cut",
        Some(End::Error) => "an error",
        Some(End::GaveUp) => "the client gives up",
        Some(End::ReplicaGone) => "the process exits",
        Some(End::Corrupt) => "corrupt",
        None => "open",
    };
    (request.start, format!("  GET on process {}: {head}, {end} at {}", request.process, Time(request.ended_at())))
}
