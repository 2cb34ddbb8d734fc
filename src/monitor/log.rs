//! Events for the log of the application. Without the feature `tracing`, they are dropped.

/// A message with its control characters escaped. It may quote a client, a stored value or a server, which must not forge a line.
#[cfg(feature = "tracing")]
pub(crate) struct OneLine<'a>(pub(crate) std::fmt::Arguments<'a>);

#[cfg(feature = "tracing")]
impl std::fmt::Display for OneLine<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.to_string().chars().try_for_each(|letter| match letter {
            '\0'..='\x1f' | '\x7f'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                write!(f, "{}", letter.escape_default())
            }
            _ => write!(f, "{letter}"),
        })
    }
}

/// Writes an event with a level of `tracing`, such as `WARN`, and a message.
#[cfg(feature = "tracing")]
macro_rules! log {
    ($level:ident, $($message:tt)*) => {
        ::tracing::event!(target: "tower_singleflight", ::tracing::Level::$level, "{}", $crate::monitor::OneLine(format_args!($($message)*)))
    };
}
#[cfg(not(feature = "tracing"))]
macro_rules! log {
    ($level:ident, $($message:tt)*) => {{
        let _ = format_args!($($message)*);
    }};
}
pub(crate) use log;

/// Writes an event if the [`Throttle`](crate::bounded::Throttle) finds its kind due at a [`Pace`](crate::bounded::Pace), for this subject.
macro_rules! log_due {
    ($level:ident $pace:ident, $throttle:expr, $kind:expr $(, $subject:expr)?; $($message:tt)*) => {
        if $throttle.is_due($crate::bounded::Pace::$pace, $kind, ($($subject,)?)) {
            $crate::monitor::log!($level, $($message)*);
        }
    };
}
pub(crate) use log_due;

/// Returns whether warnings reach a log.
#[inline]
pub(crate) fn is_logged() -> bool {
    #[cfg(feature = "tracing")]
    return tracing::level_filters::LevelFilter::current() >= tracing::Level::WARN;
    #[cfg(not(feature = "tracing"))]
    false
}

/// Warns of a value in a settings file that has no effect.
pub(crate) fn warn_of_setting(cause: &str) {
    log!(WARN, "check the settings: {cause}");
}
