//! The exits that an admin has given to the stack `shop`.
use crate::{empty_state, permit, put, service, spec};
use serde_json::{Value, json};
use shoal_model::{ControlCall, RegistryAuth};
use shoal_roles::Scope;

fn via(exit: &str) -> Value {
    json!({ "Labels": { "shoal.egress.via": exit } })
}

#[test]
fn a_deployer_can_use_only_an_exit_that_its_own_stack_has() {
    let mut state = empty_state();
    put(&mut state, service("shop", "backup", &via("home for 192.168.1.7")));
    put(&mut state, service("other", "mail", &via("vps")));
    let create = |exit: &str| {
        let spec = Box::new(spec("shop", "new", &via(exit)));
        let call = ControlCall::CreateService { spec, auth: RegistryAuth::Present };
        Scope::new(&state, &permit()).check_call(&call).map_err(|why| why.to_string())
    };
    assert_eq!(create("Home for 192.168.1.7/32"), Ok(()));
    for exit in ["vps", "home", "home for 192.168.1.0/24", "home for", ""] {
        assert!(create(exit).is_err_and(|why| why.contains("only an admin")), "{exit:?}");
    }
}
