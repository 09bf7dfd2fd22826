//! Shell completion, by kubectl's protocol for plugins.
//!
//! kubectl runs `kubectl_complete-ferrolb`, a link to this program, with the words typed so far. It expects one
//! candidate per line, then a directive.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use clap::{Arg, CommandFactory, FromArgMatches};
use ferrolb_crds::BGPPeer;
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use kube::ResourceExt;
use kube::api::ApiResource;

use crate::args::Connection;
use crate::client::{Client, Selector};
use crate::commands::Args;
use crate::output;

const PROGRAM: &str = "kubectl_complete-ferrolb";

/// What the last word can be.
#[derive(Debug, PartialEq, Eq)]
enum Candidates {
    Words(Vec<String>),
    Files,
    Services,
    Nodes,
    Namespaces,
    Peers,
}

/// The typed words, if the program runs under its completion name.
pub(crate) fn requested(mut arguments: impl Iterator<Item = OsString>) -> Option<Vec<String>> {
    let is_completion = Path::new(&arguments.next()?).file_stem()? == PROGRAM;
    if !is_completion {
        return None;
    }
    Some(
        arguments
            .map(|word| word.to_string_lossy().into_owned())
            .collect(),
    )
}

/// Prints the candidates. An error, such as an unreachable cluster, leaves none.
pub(crate) async fn print(words: &[String]) {
    let (current, before) = words
        .split_last()
        .map_or(("", &[][..]), |(last, before)| (last.as_str(), before));
    let candidates = candidates(before, current);
    // Cobra's ShellCompDirectiveDefault and ShellCompDirectiveNoFileComp.
    let directive = if candidates == Candidates::Files {
        ":0"
    } else {
        ":4"
    };
    let mut lines = resolve(candidates, before).await.unwrap_or_default();
    lines.retain(|line| line.starts_with(current));
    lines.push(format!("{directive}\n"));
    let _printed = output::print_data(&lines.join("\n"));
}

/// What the `current` word can be, given the complete words `before` it.
fn candidates(before: &[String], current: &str) -> Candidates {
    let mut root = Args::command();
    root.build();
    let mut command = &root;
    let mut position = 0;
    let mut awaits_value: Option<&Arg> = None;
    for word in before {
        if awaits_value.take().is_some() {
            continue;
        }
        if word.starts_with('-') {
            let mut with_value = command
                .get_arguments()
                .filter(|arg| arg.get_action().takes_values());
            awaits_value = with_value.find(|arg| spellings(arg).any(|spelling| spelling == *word));
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else {
            position += 1;
        }
    }
    if awaits_value.is_none() && current.starts_with('-') {
        return Candidates::Words(command.get_arguments().flat_map(spellings).collect());
    }
    let Some(arg) = awaits_value.or_else(|| command.get_positionals().nth(position)) else {
        return Candidates::Words(
            command
                .get_subcommands()
                .map(|subcommand| subcommand.get_name().to_owned())
                .collect(),
        );
    };
    match arg.get_id().as_str() {
        "filename"
        | "key_file"
        | "kubeconfig"
        | "certificate_authority"
        | "client_certificate"
        | "client_key" => Candidates::Files,
        "target" => Candidates::Services,
        "node" => Candidates::Nodes,
        "namespace" => Candidates::Namespaces,
        "peers" => Candidates::Peers,
        _ => Candidates::Words(
            arg.get_possible_values()
                .iter()
                .map(|value| value.get_name().to_owned())
                .collect(),
        ),
    }
}

fn spellings(arg: &Arg) -> impl Iterator<Item = String> {
    let long = arg.get_long().map(|long| format!("--{long}"));
    long.into_iter()
        .chain(arg.get_short().map(|short| format!("-{short}")))
}

/// The candidates as words. Object names are listed from the cluster.
async fn resolve(candidates: Candidates, before: &[String]) -> Result<Vec<String>> {
    let (resource, selector) = match candidates {
        Candidates::Words(words) => return Ok(words),
        Candidates::Files => return Ok(Vec::new()),
        Candidates::Services => (ApiResource::erase::<Service>(&()), Selector::LOAD_BALANCERS),
        Candidates::Nodes => (ApiResource::erase::<Node>(&()), Selector::ALL),
        Candidates::Namespaces => (ApiResource::erase::<Namespace>(&()), Selector::ALL),
        Candidates::Peers => (ApiResource::erase::<BGPPeer>(&()), Selector::ALL),
    };
    let client = Client::connect(&connection(before)?).await?;
    let objects = client.list_dynamic(&resource, selector).await?;
    let names = objects.iter().flatten().map(|object| match object.namespace() {
        Some(namespace) if namespace != client.namespace() => format!("{namespace}/{}", object.name_any()),
        _ => object.name_any(),
    });
    Ok(names.collect())
}

/// The connection flags of an incomplete command line.
fn connection(words: &[String]) -> Result<Connection> {
    let parser = Args::command().no_binary_name(true).ignore_errors(true);
    Ok(Connection {
        request_timeout: Duration::from_secs(5),
        ..Connection::from_arg_matches(&parser.try_get_matches_from(words)?)?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(line: &str, current: &str) -> Candidates {
        let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        candidates(&words, current)
    }

    #[test]
    fn recognizes_its_name_with_a_directory_or_an_extension() {
        let words = |program: &str| requested([program, "st"].into_iter().map(OsString::from));
        for program in ["bin/kubectl_complete-ferrolb", "kubectl_complete-ferrolb.exe"] {
            assert_eq!(words(program), Some(vec!["st".to_owned()]), "{program}");
        }
        assert_eq!(words("kubectl-ferrolb.exe"), None);
    }

    #[test]
    fn connects_with_the_flags_typed_so_far() {
        for line in ["--context a move --as=b", "explain --as b --context=a -n"] {
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            let flags = connection(&words).unwrap();
            assert_eq!(
                (flags.context, flags.as_user),
                (Some("a".into()), Some("b".into())),
                "{line}"
            );
        }
    }

    #[test]
    fn follows_subcommands_flags_and_positions() {
        let offers = |found, word: &str| matches!(found, Candidates::Words(words) if words.iter().any(|it| it == word));
        assert!(offers(after("", ""), "doctor"));
        assert!(offers(after("move web", "--"), "--pin"));
        assert!(offers(after("status -o", ""), "yaml"));
        assert_eq!(after("-n status move --pin", ""), Candidates::Services);
        assert_eq!(after("move --timeout 5s web", "n"), Candidates::Nodes);
        assert!(offers(after("router", ""), "bird"));
        assert_eq!(after("router frr --peer", ""), Candidates::Peers);
        assert_eq!(after("diff -f", ""), Candidates::Files);
        assert_eq!(after("control-plane --key-file", ""), Candidates::Files);
        assert_eq!(after("drain n1", ""), Candidates::Words(Vec::new()));
    }
}
