//! An open-loop load generator: each request is sent at its scheduled time, however long other responses take. Its
//! latency counts from that time. So a server stall shows in every request scheduled during it, and not just in one per
//! connection ("coordinated omission").

use std::{
    cell::{Cell, RefCell},
    io,
    rc::Rc,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use tokio::{
    sync::Semaphore,
    task::{LocalSet, spawn_local},
};

use crate::{
    connection::Connection,
    generator::{LoadStats, RequestGenerator},
};

/// If a request can only be sent this long after its scheduled time, the server is not keeping up with the rate.
const LATE_MAX: Duration = Duration::from_secs(1);

/// The send times of all requests of a measurement.
#[derive(Clone, Copy)]
pub struct Schedule {
    began: Instant,
    rate_per_s: u32,
    /// The number of warm-up requests, which are not measured.
    warm_up: u32,
    total: u32,
    late_max: Duration,
}

impl Schedule {
    pub fn new(began: Instant, rate_per_s: u32, warm_up: Duration, length: Duration) -> Schedule {
        let within = |time: Duration| (time.as_secs_f64() * f64::from(rate_per_s)) as u32;
        let warm_up = within(warm_up);
        Schedule { began, rate_per_s, warm_up, total: warm_up + within(length), late_max: LATE_MAX }
    }

    /// Sets how late a request may be sent before the schedule is abandoned.
    pub fn late_max(self, late_max: Duration) -> Schedule {
        Schedule { late_max, ..self }
    }

    fn due(self, number: u32) -> Instant {
        self.began + Duration::from_secs(1) * number / self.rate_per_s
    }
}

/// Hands out requests to idle connections at their scheduled times.
struct RequestScheduler {
    schedule: Schedule,
    next: Cell<u32>,
    kept_up: Cell<bool>,
    /// Has a permit for each request that is due and that no connection has taken yet.
    due: Arc<Semaphore>,
}

#[derive(Debug, PartialEq)]
struct DueRequest {
    at: Instant,
    /// The second of the measurement that the request belongs to, counted from 0. It is `None` during the warm-up.
    second: Option<u32>,
}

impl RequestScheduler {
    fn new(schedule: Schedule) -> RequestScheduler {
        RequestScheduler { schedule, next: Cell::new(0), kept_up: Cell::new(true), due: Arc::new(Semaphore::new(0)) }
    }

    /// Starts a thread that adds a permit whenever a request is due. Tokio's timers can be a millisecond late, which is
    /// as long as a response takes.
    fn start_timer_thread(&self, connections: usize) {
        let (schedule, due) = (self.schedule, self.due.clone());
        thread::spawn(move || {
            for number in 0..schedule.total {
                thread::sleep(schedule.due(number).saturating_duration_since(Instant::now()));
                if due.is_closed() {
                    return;
                }
                due.add_permits(1);
            }
            // The schedule is finished. Wake every waiting connection so that it can exit.
            due.add_permits(connections);
        });
    }

    /// Waits until a request is due. Returns `None` after the last request, or if the server doesn't keep up.
    async fn next(&self) -> Option<DueRequest> {
        self.due.acquire().await.ok()?.forget();
        self.take_due_request(Instant::now())
    }

    fn take_due_request(&self, now: Instant) -> Option<DueRequest> {
        let number = self.next.get();
        if number == self.schedule.total {
            return None;
        }
        let at = self.schedule.due(number);
        if now.saturating_duration_since(at) > self.schedule.late_max {
            self.kept_up.set(false);
            self.due.close();
            return None;
        }
        self.next.set(number + 1);
        let second = number.checked_sub(self.schedule.warm_up).map(|measured| measured / self.schedule.rate_per_s);
        Some(DueRequest { at, second })
    }
}

/// The statistics for each second of a schedule.
pub struct PerSecondStats {
    pub seconds: Vec<LoadStats>,
    kept_up: bool,
}

/// Sends requests at a constant rate, and counts each as one operation. Returns `None` if the server didn't keep up.
pub async fn measure<R: RequestGenerator>(
    addresses: &[String],
    requests: Vec<R>,
    rate_per_s: u32,
    warm_up: Duration,
    length: Duration,
) -> io::Result<Option<LoadStats>> {
    let connections = connect(addresses, requests).await?;
    let series = send_on_schedule(connections, Schedule::new(Instant::now(), rate_per_s, warm_up, length)).await?;
    Ok(series.kept_up.then(|| LoadStats::sum(series.seconds)))
}

/// Opens a connection for each request generator, and spreads the connections over the addresses.
pub async fn connect<R: RequestGenerator>(addresses: &[String], requests: Vec<R>) -> io::Result<Vec<(Connection, R)>> {
    let mut open = Vec::new();
    for (address, requests) in addresses.iter().cycle().zip(requests) {
        open.push((Connection::open_with(address, &requests.protocol()).await?, requests));
    }
    Ok(open)
}

/// Sends each request at its scheduled time over an idle connection.
pub async fn send_on_schedule<R: RequestGenerator>(
    connections: Vec<(Connection, R)>,
    schedule: Schedule,
) -> io::Result<PerSecondStats> {
    let seconds = (schedule.total - schedule.warm_up).div_ceil(schedule.rate_per_s.max(1));
    let seconds = Rc::new(RefCell::new((0..seconds).map(|_| LoadStats::new()).collect::<Vec<_>>()));
    let scheduler = Rc::new(RequestScheduler::new(schedule));
    scheduler.start_timer_thread(connections.len());
    let local = LocalSet::new();
    local
        .run_until(async {
            let spawn = |(connection, requests)| {
                spawn_local(run_connection(connection, requests, scheduler.clone(), seconds.clone()))
            };
            let running: Vec<_> = connections.into_iter().map(spawn).collect();
            for connection in running {
                connection.await.expect("connections do not panic")?;
            }
            Ok(PerSecondStats { seconds: seconds.take(), kept_up: scheduler.kept_up.get() })
        })
        .await
}

async fn run_connection(
    mut connection: Connection,
    mut requests: impl RequestGenerator,
    scheduler: Rc<RequestScheduler>,
    seconds: Rc<RefCell<Vec<LoadStats>>>,
) -> io::Result<()> {
    while let Some(due) = scheduler.next().await {
        let status = connection.call(requests.next()).await?;
        requests.on_response(status, connection.response());
        if let Some(second) = due.second {
            seconds.borrow_mut()[second as usize].on_response(status, due.at.elapsed());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measurement::WARM_UP;

    #[test]
    fn requests_stay_evenly_scheduled_even_if_they_are_taken_late() {
        let began = Instant::now();
        let scheduler = RequestScheduler::new(Schedule::new(began, 100, WARM_UP, Duration::from_secs(2)));
        let late = began + Duration::from_millis(500);
        let due: Vec<DueRequest> = std::iter::from_fn(|| scheduler.take_due_request(late)).collect();
        assert_eq!(due.len(), 300);
        for (number, due) in due.iter().enumerate() {
            assert_eq!(due.at, began + Duration::from_millis(10) * number as u32);
            assert_eq!(due.second, (number as u32 / 100).checked_sub(1), "what is due in the first second warms up");
        }
        assert!(scheduler.kept_up.get());
    }

    #[test]
    fn a_server_that_falls_behind_ends_the_schedule() {
        let began = Instant::now();
        let scheduler = RequestScheduler::new(Schedule::new(began, 100, WARM_UP, Duration::from_secs(1)));
        assert!(scheduler.take_due_request(began + LATE_MAX).is_some());
        assert_eq!(scheduler.take_due_request(began + LATE_MAX + Duration::from_millis(11)), None);
        assert!(!scheduler.kept_up.get());
        assert!(scheduler.due.is_closed(), "for all connections");
    }

    #[tokio::test]
    async fn every_request_is_handed_out_and_none_before_its_scheduled_time() {
        let scheduler = RequestScheduler::new(Schedule::new(Instant::now(), 2_000, WARM_UP, Duration::ZERO));
        scheduler.start_timer_thread(1);
        let mut taken = 0;
        while let Some(due) = scheduler.next().await {
            assert!(Instant::now() >= due.at);
            taken += 1;
        }
        assert_eq!(taken, scheduler.schedule.total);
    }
}
