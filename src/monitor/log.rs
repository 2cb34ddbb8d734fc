//! Events for the log of the application. Without the feature `tracing`, they are dropped.

/// Writes an event with a level of `tracing`, such as `WARN`, and a message.
#[cfg(feature = "tracing")]
macro_rules! log {
    ($level:ident, $($message:tt)*) => {
        ::tracing::event!(target: "tower_singleflight", ::tracing::Level::$level, $($message)*)
    };
}
#[cfg(not(feature = "tracing"))]
macro_rules! log {
    ($level:ident, $($message:tt)*) => {{
        let _ = format_args!($($message)*);
    }};
}
pub(super) use log;

/// Warns of a value in a settings file that is valid, but probably a mistake.
pub(crate) fn warn_of_setting(doubt: &str) {
    log!(WARN, "check the settings: {doubt}");
}
