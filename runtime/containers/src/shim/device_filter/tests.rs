use super::*;
use crate::cgroup::v2_root;
use crate::device_filter::device_filter;
use serde_json::json;
use std::fs;
use std::process::Command;

/// Works beside cgroup version 1, too.
#[test]
fn a_process_uses_the_devices_that_its_cgroup_allows() {
    let cgroup = v2_root().unwrap().join(format!("shoal-devices-{}", std::process::id()));
    fs::create_dir(&cgroup).unwrap();
    let rules = [
        json!({ "allow": false, "access": "rwm" }),
        // Each of these differs from /dev/kmsg in one respect, and must lead to the next rule.
        json!({ "allow": true, "type": "c", "major": 1, "minor": 11, "access": "m" }),
        json!({ "allow": true, "type": "b", "major": 1, "minor": 11, "access": "rwm" }),
        json!({ "allow": true, "type": "c", "major": 2, "minor": 11, "access": "rwm" }),
        json!({ "allow": true, "type": "c", "major": 1, "minor": 12, "access": "rwm" }),
        // /dev/kmsg
        json!({ "allow": true, "type": "c", "major": 1, "minor": 11, "access": "r" }),
    ];
    let attached = attach(&cgroup, &device_filter(&rules));
    let script = "echo $$ >\"$0/cgroup.procs\" || exit
        for test in '</dev/null' '>/dev/null' '</dev/kmsg' '>/dev/kmsg' '</dev/loop-control'; do
            (eval \": $test\") 2>/dev/null && printf 1 || printf 0
        done";
    let output = Command::new("sh").args(["-c", script]).arg(&cgroup).output().unwrap();
    fs::remove_dir(&cgroup).unwrap();
    attached.unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "11100");
}
