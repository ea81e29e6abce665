//! What the system reports about a process (its CPU time and its resident memory), and how much disk space a directory
//! takes.

use std::{fs, path::Path, time::Duration};

use rustix::param::{clock_ticks_per_second, page_size};

/// The user and system time so far.
pub fn cpu_time(pid: u32) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process lives");
    // The second field is the command in parentheses, which may contain anything. utime and stime are fields 14 and 15.
    let after_command = &stat[stat.rfind(')').expect("a command in parentheses") + 2..];
    let ticks: u64 =
        after_command.split(' ').skip(11).take(2).map(|field| field.parse::<u64>().expect("a count of ticks")).sum();
    Duration::from_secs_f64(ticks as f64 / clock_ticks_per_second() as f64)
}

/// The resident memory in bytes.
pub fn resident_bytes(pid: u32) -> u64 {
    let statm = fs::read_to_string(format!("/proc/{pid}/statm")).expect("the process lives");
    let pages: u64 = statm.split(' ').nth(1).and_then(|field| field.parse().ok()).expect("a count of pages");
    pages * page_size() as u64
}

/// The maximum of the resident memory, in bytes.
pub fn peak_resident_bytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process lives");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    peak.and_then(|kib| kib.trim().parse::<u64>().ok()).expect("a count of kibibytes") << 10
}

/// The bytes that the process has caused to be written to disks.
pub fn written_bytes(pid: u32) -> u64 {
    let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    io.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok()).unwrap_or(0)
}

/// The bytes of all files in `dir`, without preallocated space. Files that disappear meanwhile count as empty.
pub fn disk_bytes(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}
