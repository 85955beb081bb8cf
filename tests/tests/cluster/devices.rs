//! Tasks with devices, GPUs and privileges. The GPU is played by a CDI file in NVIDIA's form.

use crate::fixture::{own_swarm, sh, sh_fails, sh_until};
use shoal_tests::patiently;

const CDI: &str = r#"mkdir cdi; echo driver >library; echo '{' >cdi/broken.json; cat >cdi/gpu.yaml <<END
cdiVersion: 0.6.0
kind: nvidia.com/gpu
devices:
- name: "0"
  containerEdits:
    deviceNodes: [{path: /dev/nvidia0, hostPath: /dev/zero}]
containerEdits:
  env: [GPU=yes]
  mounts: [{hostPath: $PWD/library, containerPath: /usr/lib/libcuda.so, options: [ro, nosuid, nodev, bind]}]
  hooks:
  - hookName: createContainer
    path: /bin/sh
    args: [sh, -c, "cat >$PWD/hooked"]
END"#;
const LOOK: &str = "sh -c 'echo $GPU $(cat /usr/lib/libcuda.so) $(head -c 3 /dev/nvidia0 | wc -c)'";

const STACK: &str = "shoal stack deploy -d -c - lab <<END
services:
  app:
    image: shoal-web:1
    devices: ['/dev/null:/dev/stick:r']
    shm_size: 128m
    pid: host
    deploy:
      mode: global
      resources: {reservations: {devices: [{driver: nvidia, count: 1, capabilities: [gpu]}]}}
END";

#[test]
fn tasks_run_where_the_device_is_and_the_daemon_allows_it() {
    let cluster = own_swarm(2);
    let [one, two] = [0, 1].map(|index| cluster.node(index));
    let create =
        "service create -d --name root --container-label shoal.privileged=true shoal-web:1";
    let created = one.docker(&Vec::from_iter(create.split(' '))).unwrap();
    assert!(created.stderr.contains("--allow-tasks privileged"), "{created:?}");
    sh_until(one, "shoal service ps --no-trunc root", "not allowed on 2 nodes");
    let misplaced =
        one.shoal(&["service", "update", "-d", "--label-add=shoal.gpus=1", "root"]).unwrap();
    assert!(misplaced.stderr.contains("--container-label"), "{misplaced:?}");
    sh(one, STACK);

    sh(two, CDI);
    let directory = format!("--cdi-spec-dir={}", two.data_root().join("cdi").display());
    two.restart_daemon_with(&[&directory, "--allow-tasks=privileged,pid=host,gpus,/dev/nul*"])
        .unwrap();
    for service in ["root", "lab_app"] {
        assert_eq!(cluster.wait_for_tasks(service, 1, patiently()).unwrap()[0].node, 1);
    }
    sh(one, "shoal service exec root mount -t tmpfs none /www");
    sh_fails(one, "shoal service exec lab_app mount -t tmpfs none /www", "denied");
    assert_eq!(sh(one, &format!("shoal service exec lab_app {LOOK}")), "yes driver 3");
    let seen =
        format!("test -c /dev/stick -a -d /proc/{} && df -k /dev/shm", two.daemon_pid().unwrap());
    assert!(sh(one, &format!("shoal service exec lab_app sh -c '{seen}'")).contains("131072"));
    assert!(sh(two, "cat hooked").contains("bundle"));
    sh(one, "shoal service update -d --privileged=false --device /dev/zero root");
    sh_until(one, "shoal service explain root", "--allow-tasks /dev/zero");

    for flag in ["--gpus all", "--gpus 1", "--device nvidia.com/gpu=0"] {
        assert_eq!(sh(two, &format!("shoal run --rm {flag} shoal-web:1 {LOOK}")), "yes driver 3");
    }
    sh_fails(two, "shoal run --gpus 2 shoal-web:1 true", "broken.json cannot be read");
}
