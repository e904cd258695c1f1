//! Keeps the keys of issuers up to date, so that a withdrawn key ends and an outage finds recent ones. It also tells the client port
//! which authorities of workloads to let in.

use std::{collections::BTreeSet, error::Error, sync::Arc, time::Duration};

use model::State;

use super::key_reader::{KeyReader, Source};
use crate::service::{context::ServiceContext, pace::aside};

const TICK: Duration = Duration::from_secs(1);

/// Runs until the node shuts down.
pub(crate) async fn run(context: Arc<ServiceContext>) {
    let (mut version, mut declared, mut invited) = (None, Declared::default(), BTreeSet::new());
    loop {
        let state = context.consensus.local();
        let current = Some((state.identities().digest(), state.sign_ins().digest()));
        if version != current {
            (version, declared) = (current, aside(|| Declared::of(&state)));
        }
        drop(state);
        // A handshake cannot wait for a bundle. The keys of tokens are first read when a token needs them.
        let bundles: Vec<_> = declared.bundles.iter().map(|it| context.issuers.cache(it)).collect();
        for (source, cache) in context.issuers.retain(&declared.sources) {
            if cache.is_due() {
                cache.start(KeyReader::new(&context, &source).read());
            }
        }
        let read = bundles.iter().filter_map(|cache| Some(cache.known()?.authorities.clone()));
        let authorities: BTreeSet<String> =
            read.chain(declared.authorities.iter().cloned()).filter(|it| !it.is_empty()).collect();
        if authorities != invited {
            if let Err(error) = context.tls.invite(&authorities) {
                tracing::error!(error = &error as &dyn Error, "the authorities of workloads cannot be used");
            }
            invited = authorities;
        }
        if context.shutdown.run_until_cancelled(tokio::time::sleep(TICK)).await.is_none() {
            return;
        }
    }
}

#[derive(Default)]
struct Declared {
    sources: BTreeSet<Source>,
    /// The sources that vouch for certificates.
    bundles: BTreeSet<Source>,
    /// Those that declarations hold themselves, as PEM.
    authorities: BTreeSet<String>,
}

impl Declared {
    fn of(state: &State) -> Self {
        let sources = state.sign_ins().values().map(|row| Source::discovered(&row.issuer)).collect();
        let mut declared = Self { sources, ..Self::default() };
        for row in state.identities().values() {
            let Some(by) = &row.authentication else { continue };
            declared.sources.extend(Source::of(row));
            if !by.certificate.is_empty() {
                declared.bundles.extend(Source::of(row));
                declared.authorities.insert(by.authorities.clone());
            }
        }
        declared
    }
}
