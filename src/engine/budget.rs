use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use crate::monitor;

/// Counts a resource that is in use.
///
/// Its users may have different limits. Each is compared with the total.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    used: AtomicUsize,
    /// The metric that shows the count.
    gauge: Option<&'static str>,
}

impl Budget {
    pub(crate) fn with_gauge(gauge: &'static str) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), gauge: Some(gauge) })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    fn report(&self, change: isize) {
        if let Some(gauge) = self.gauge {
            monitor::change(gauge, change);
        }
    }

    /// Returns an empty reservation, which can grow.
    pub(crate) fn reserve_nothing(self: &Arc<Self>) -> Reservation {
        Reservation { budget: Arc::clone(self), amount: 0 }
    }

    /// Returns a reservation for one unit, or `None` if the total would exceed `limit`.
    pub(crate) fn take(self: &Arc<Self>, limit: usize) -> Option<Reservation> {
        let mut reservation = self.reserve_nothing();
        reservation.grow(1, limit).then_some(reservation)
    }
}

/// The right to use a part of a [`Budget`]. Dropping it returns that part.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<Budget>,
    amount: usize,
}

impl Reservation {
    pub(crate) fn amount(&self) -> usize {
        self.amount
    }

    /// Adds `more` units. Returns `false` without a change if the total would exceed `limit`.
    pub(crate) fn grow(&mut self, more: usize, limit: usize) -> bool {
        let sum = |used: usize| used.checked_add(more).filter(|sum| *sum <= limit);
        // Relaxed is enough, because no other memory depends on the count.
        let has_grown = self.budget.used.try_update(Ordering::Relaxed, Ordering::Relaxed, sum).is_ok();
        if has_grown {
            self.budget.report(more.cast_signed());
            self.amount += more;
        }
        has_grown
    }

    /// Changes the reservation to `amount` units. Returns `false` without a change if the total would exceed `limit`.
    pub(crate) fn resize(&mut self, amount: usize, limit: usize) -> bool {
        self.shrink(amount);
        amount == self.amount || self.grow(amount - self.amount, limit)
    }

    /// Returns all but `amount` units, if it has more.
    pub(crate) fn shrink(&mut self, amount: usize) {
        if let Some(less) = self.amount.checked_sub(amount) {
            self.budget.used.fetch_sub(less, Ordering::Relaxed);
            self.budget.report(-less.cast_signed());
            self.amount = amount;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Barrier, thread};

    use super::*;

    /// Fails if a dropped reservation is not returned completely.
    #[test]
    fn reservation_counts_until_it_is_dropped() {
        let budget = Arc::new(Budget::default());
        let mut grows = budget.reserve_nothing();
        assert!(grows.grow(3, 10) && grows.grow(4, 10));
        let one = budget.take(10).unwrap();
        assert_eq!(budget.used(), 8);
        drop(grows);
        assert_eq!(budget.used(), 1);
        drop(one);
        assert_eq!(budget.used(), 0);
    }

    /// Fails if a refused request is counted, or if the limit itself cannot be reached.
    #[test]
    fn refused_request_does_not_count() {
        let budget = Arc::new(Budget::default());
        let mut grows = budget.reserve_nothing();
        assert!(grows.grow(3, 4));
        assert!(!grows.grow(2, 4) && !grows.grow(usize::MAX, usize::MAX));
        assert!(grows.grow(1, 4));
        assert!(budget.take(4).is_none());
        assert!(budget.take(5).is_some(), "each user has its own limit");
        assert_eq!(budget.used(), 4);
        drop(grows);
        assert_eq!(budget.used(), 0);
    }

    /// Fails if the limit is checked apart from the change. It takes two cores to show.
    #[test]
    fn threads_together_stay_within_limit() {
        for _ in 0..50 {
            let budget = Arc::new(Budget::default());
            let all = Barrier::new(4);
            let take = || {
                all.wait();
                (0..20_000).filter_map(|_| budget.take(50_000)).collect::<Vec<_>>()
            };
            let held = thread::scope(|scope| [(); 4].map(|()| scope.spawn(take)).map(|taken| taken.join().unwrap()));
            assert_eq!((held.iter().map(Vec::len).sum(), budget.used()), (50_000, 50_000));
            drop(held);
            assert_eq!(budget.used(), 0);
        }
    }
}
