//! How long a caller waits for the store.

use std::{pin::pin, time::Duration};

use crate::{
    backend::{AnyBackend, patient_timeout},
    key::Key,
};

/// The time after which a caller that waits beyond its budget asks again whether the store is answering.
pub(super) const EXTENSION: Duration = Duration::from_millis(15);

/// Returns the output of a request about `key`, or `None` if the store takes longer than a caller waits for it.
pub(crate) async fn within_budget<F: Future>(backend: &AnyBackend, key: &Key, request: F) -> Option<F::Output> {
    let mut request = pin!(request);
    let mut limit = backend.budget();
    let mut overtime = Duration::ZERO;
    loop {
        let output = patient_timeout(limit, &mut request).await;
        if output.is_some() || !backend.extras().is_answering(key, overtime) {
            return output;
        }
        limit = EXTENSION;
        overtime += EXTENSION;
    }
}
