//! Metrics of this process. Values that cannot be read are omitted.

use super::metrics;
use super::samples::Samples;

pub(super) fn sample(samples: &mut Samples) {
    #[cfg(target_os = "linux")]
    let _omitted = sample_proc(samples);
    if let Some(max) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        samples.set_count(&metrics::PROCESS_MAX_FDS, &[], max);
    }
}

#[cfg(target_os = "linux")]
fn sample_proc(samples: &mut Samples) -> procfs::ProcResult<()> {
    use std::time::Duration;
    let stat = procfs::process::Process::myself()?.stat()?;
    let time = |ticks: u64| Duration::from_millis(ticks * 1000 / procfs::ticks_per_second());
    samples.set(&metrics::PROCESS_CPU, &[], time(stat.utime + stat.stime).as_secs_f64());
    samples.set_count(&metrics::PROCESS_RESIDENT, &[], stat.rss * procfs::page_size());
    samples.set_count(&metrics::PROCESS_VIRTUAL, &[], stat.vsize);
    samples.set_count(&metrics::PROCESS_THREADS, &[], stat.num_threads.unsigned_abs());
    // Reading the directory opens one descriptor itself. The count of procfs would include several of its own.
    let open = std::fs::read_dir("/proc/self/fd")?.count().saturating_sub(1);
    samples.set_count(&metrics::PROCESS_OPEN_FDS, &[], open as u64);
    let started = Duration::from_secs(procfs::boot_time_secs()?) + time(stat.starttime);
    samples.set(&metrics::PROCESS_START, &[], started.as_secs_f64());
    Ok(())
}
