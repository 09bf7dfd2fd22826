//! Invalid arguments are rejected before anything starts.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::exit::reported;

#[test]
fn error_names_the_invalid_argument() -> Result<()> {
    let cases: [(&str, i32, &[&str]); 10] = [
        ("demo --nodes=1", 2, &["--nodes", "'1'", "2..=9"]),
        ("demo --nodes=10", 2, &["--nodes", "'10'", "2..=9"]),
        ("demo --nodes=many", 2, &["--nodes", "'many'"]),
        ("cluster up --nodes=101", 2, &["--nodes", "'101'", "0..=100"]),
        ("cluster up --kind=vm", 2, &["--kind", "'vm'", "pods"]),
        ("cluster up --proxy=ipvs", 2, &["--proxy", "'ipvs'", "nftables"]),
        ("cluster down ../etc", 1, &["\"../etc\" is not a lab ID"]),
        ("bench failover --rounds=many", 2, &["--rounds", "'many'"]),
        (
            "bench failover --fault=flood",
            2,
            &["--fault", "'flood'", "node-gone"],
        ),
        ("bench allocate --services=0", 2, &["--services", "'0'"]),
    ];
    for (command, code, words) in cases {
        let arguments: Vec<_> = command.split(' ').collect();
        let refusal = reported(
            Path::new(env!("CARGO_BIN_EXE_ferrolb-lab")),
            &arguments,
            &[],
            code,
        )?;
        for word in words {
            ensure!(
                refusal.contains(word),
                "{command} was rejected, but the error lacks {word}: {refusal}"
            );
        }
    }
    Ok(())
}
