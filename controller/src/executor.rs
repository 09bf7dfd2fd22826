//! Executes the allocator's API calls and classifies their outcomes. Retrying is left to the allocator.
//!
//! The allocator (`core::allocator`) decides without I/O. A successful call returns the object as the API server has
//! [`Stored`] it, *projected* (reduced) to the fields that the allocator reads.

use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::allocator::{Call, Outcome, PoolPatch, ServicePatch, Stored};
use ferrolb_core::k8s::object::{ResourceVersion, Uid};
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address::claim_name;
use ferrolb_core::resources::claim::ClaimSpec;
use ferrolb_core::resources::request;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::convert::claim::{self, NamedClaim};
use ferrolb_crds::pool::AddressPool;
use ferrolb_runtime::error::{ApiError, Reason};
use ferrolb_runtime::parsed::Parsed;
use k8s_openapi::api::core::v1::Service;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Client, Error, Resource};
use serde_json::Value;
use tokio::time::timeout;
use tracing::debug;

use crate::patch::{self, FIELD_MANAGER, ServiceExtras};
use crate::project::{self, Classes};

/// A call that takes longer has an unknown outcome. The client's own timeout does not cover the response
/// body.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Page size for listing Services of other types, small enough to avoid a memory peak.
const PAGE: u32 = 100;

/// Executes API calls for the allocator. Clones share the connection pool.
#[derive(Clone)]
pub struct Executor {
    client: Client,
    classes: Classes,
}

impl Executor {
    /// Creates an executor that uses `classes` to project the Services in responses.
    pub fn new(client: Client, classes: Classes) -> Self {
        Self { client, classes }
    }

    /// The load balancer classes that this controller handles.
    pub fn classes(&self) -> &Classes {
        &self.classes
    }

    /// Executes one call. If canceled, a write may or may not take effect, as after a timeout.
    pub async fn call(&self, call: Call) -> Outcome {
        self.call_with(call, &ServiceExtras::default()).await
    }

    /// Like [`Self::call`]. A Service patch also writes `extras`.
    pub(crate) async fn call_with(&self, call: Call, extras: &ServiceExtras) -> Outcome {
        let is_creation = matches!(call, Call::CreateClaim(_));
        let result = match call {
            // The duration grows with the number of Services, so the timeout applies per page.
            Call::FindLeftovers => Ok(self.execute(call, extras).await),
            call => timeout(CALL_TIMEOUT, self.execute(call, extras)).await,
        };
        let error = match result {
            Ok(Ok(stored)) => return Outcome::Done(Box::new(stored)),
            Ok(Err(error)) => ApiError::of(&error),
            Err(_) => ApiError::timed_out(),
        };
        debug!(
            reason = error.reason.as_str(),
            error = error.sentence,
            "API call failed"
        );
        outcome(error, is_creation)
    }

    async fn execute(&self, call: Call, extras: &ServiceExtras) -> Result<Stored, Error> {
        match call {
            Call::CreateClaim(spec) => self.create_claim(&spec).await,
            Call::UpdateClaim {
                resource_version,
                spec,
            } => self.update_claim(&resource_version, &spec).await,
            Call::DeleteClaim {
                address,
                uid,
                resource_version,
            } => self.delete_claim(address, &uid, &resource_version).await,
            Call::ReadClaim(address) => {
                let read = self.claims().get_opt(&claim_name(address)).await?;
                Ok(read.as_ref().map_or(Stored::Nothing, stored_claim))
            }
            Call::PatchService(patch) => self.patch_service(&patch, extras).await,
            // A Service with an invalid name cannot exist, and its URL could address another resource.
            Call::ReadService(key) if !key.is_possible() => Ok(Stored::Nothing),
            Call::ReadService(key) => {
                let read = self.services(&key).get_opt(key.name()).await?;
                Ok(read.map_or(Stored::Nothing, |object| {
                    Stored::Service(self.classes.project(&object))
                }))
            }
            Call::FindLeftovers => self.find_leftovers().await,
            Call::PatchPool(patch) => self.patch_pool(&patch).await,
        }
    }

    /// Finds the Services that are no longer of type LoadBalancer, but still have FerroLB's condition or annotation.
    async fn find_leftovers(&self) -> Result<Stored, Error> {
        let services: Api<Service> = Api::all(self.client.clone());
        let mut params = ListParams::default()
            .fields("spec.type!=LoadBalancer")
            .limit(PAGE);
        let mut found = Vec::new();
        loop {
            let page = timeout(CALL_TIMEOUT, services.list(&params)).await;
            let page = page.map_err(|elapsed| Error::Service(elapsed.into()))??;
            let projected = page.items.iter().map(|object| self.classes.project(object));
            let stale = projected.filter(request::Service::has_condition_or_annotation);
            found.extend(stale.map(|service| service.key));
            match page.metadata.continue_.filter(|token| !token.is_empty()) {
                Some(token) => params.continue_token = Some(token),
                None => return Ok(Stored::Leftovers(found)),
            }
        }
    }

    async fn create_claim(&self, spec: &ClaimSpec) -> Result<Stored, Error> {
        let params = PostParams {
            field_manager: Some(FIELD_MANAGER.to_owned()),
            ..PostParams::default()
        };
        let claims: Api<AddressClaim> = Api::all(self.client.clone());
        let stored = claims.create(&params, &claim::new_claim(spec)).await?;
        Ok(claim::claim(&stored).map_or(Stored::Nothing, Stored::Claim))
    }

    async fn update_claim(&self, version: &ResourceVersion, spec: &ClaimSpec) -> Result<Stored, Error> {
        let body = patch::claim(version, spec);
        let name = claim_name(spec.address);
        let stored = self
            .claims()
            .patch(&name, &params(), &Patch::<Value>::Merge(body))
            .await?;
        Ok(stored_claim(&stored))
    }

    async fn delete_claim(
        &self,
        address: IpAddr,
        uid: &Uid,
        version: &ResourceVersion,
    ) -> Result<Stored, Error> {
        let params = DeleteParams {
            preconditions: Some(Preconditions {
                uid: Some(uid.as_str().to_owned()),
                resource_version: Some(version.as_str().to_owned()),
            }),
            ..DeleteParams::default()
        };
        // The API server returns a Status if the claim is gone. It returns the claim itself (`left`) if another
        // client's finalizer delays the deletion.
        let still_there = self.claims().delete(&claim_name(address), &params).await?.left();
        Ok(still_there
            .as_ref()
            .filter(|object| object.meta().finalizers.is_some())
            .map_or(Stored::Nothing, stored_claim))
    }

    async fn patch_service(&self, patch: &ServicePatch, extras: &ServiceExtras) -> Result<Stored, Error> {
        let body = patch::service_with(patch, extras);
        let services = self.services(&patch.key);
        let stored = services
            .patch_status(patch.key.name(), &params(), &Patch::<Value>::Strategic(body))
            .await?;
        Ok(Stored::Service(self.classes.project(&stored)))
    }

    async fn patch_pool(&self, patch: &PoolPatch) -> Result<Stored, Error> {
        let body = patch::pool(patch);
        let stored = self
            .pools()
            .patch_status(patch.name.as_str(), &params(), &Patch::<Value>::Merge(body))
            .await?;
        Ok(Stored::Pool(project::pool(&stored)))
    }

    pub(crate) fn pools(&self) -> Api<Parsed<AddressPool>> {
        Api::all(self.client.clone())
    }

    pub(crate) fn claims(&self) -> Api<Parsed<NamedClaim>> {
        Api::all(self.client.clone())
    }

    pub(crate) fn services(&self, key: &ServiceKey) -> Api<Service> {
        Api::namespaced(self.client.clone(), key.namespace())
    }
}

/// Limits a request to [`CALL_TIMEOUT`], and classifies its error.
pub(crate) async fn with_timeout<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T, ApiError> {
    match timeout(CALL_TIMEOUT, request).await {
        Ok(response) => response.map_err(|error| ApiError::of(&error)),
        Err(_) => Err(ApiError::timed_out()),
    }
}

/// Patch parameters that name the controller as the field manager.
pub(crate) fn params() -> PatchParams {
    PatchParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    }
}

/// Claims are requested by address, so the name of a returned claim always parses.
fn stored_claim(object: &Parsed<NamedClaim>) -> Stored {
    project::claim(object).map_or(Stored::Nothing, Stored::Claim)
}

fn outcome(error: ApiError, is_creation: bool) -> Outcome {
    match error.reason {
        Reason::Conflict if is_creation => Outcome::AlreadyExists,
        Reason::Conflict => Outcome::Conflict,
        Reason::NotFound => Outcome::NotFound,
        Reason::Throttled => Outcome::Throttled(error.wait),
        Reason::Forbidden | Reason::Invalid => Outcome::Rejected(error.sentence),
        // A 401 can be transient while the token is rotated.
        Reason::Unauthorized | Reason::Unreachable | Reason::Stale | Reason::Busy | Reason::Unexpected => {
            Outcome::Unknown
        }
    }
}
