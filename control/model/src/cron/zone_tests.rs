use super::{TimeZoneDatabase, time_zone};
use std::fs;

#[test]
fn the_hosts_rules_win_and_a_zone_that_it_lacks_still_works() {
    // RFC 8536, version 1: no transitions, one type that is five hours east, and its name.
    let fields = [0_u32, 0, 0, 0, 1, 4, 5 * 3_600].map(u32::to_be_bytes).concat();
    let rules = [&b"TZif"[..], &[0; 16], &fields, b"\0\0NEW\0"].concat();
    let directory = std::env::temp_dir().join(format!("shoal-zones-{}", std::process::id()));
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("Iceland"), rules).unwrap();
    let host = TimeZoneDatabase::from_dir(&directory).unwrap();
    let zones = ["Iceland", "Japan"].map(|name| time_zone(&host, name));
    fs::remove_dir_all(directory).unwrap();
    let offsets = zones.map(|zone| zone.unwrap().to_offset(jiff::Timestamp::UNIX_EPOCH));
    assert_eq!(offsets, [5, 9].map(jiff::tz::offset));
}
