//! Costly matrices run only their corners, except before a release.

/// Returns whether every case runs. `.ci/run release` sets the variable.
pub fn is_whole_matrix() -> bool {
    std::env::var_os("WHOLE_MATRIX").is_some_and(|value| !value.is_empty())
}

/// Returns the extreme cases, and for the whole matrix also the cases `between` them.
pub fn corners<T>(
    extremes: impl IntoIterator<Item = T>,
    between: impl IntoIterator<Item = T>,
) -> impl Iterator<Item = T> {
    extremes.into_iter().chain(between.into_iter().filter(|_| is_whole_matrix()))
}
