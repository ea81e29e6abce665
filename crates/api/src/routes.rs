//! The operations of this door, and what each requires of its caller.

use onceward_http::{
    Routes,
    auth::Access::{Open, Unbound},
    routes,
};
use onceward_settings::Right;

use crate::{
    App, audit, backups,
    bounds::{BATCH_BODY_BYTES_MAX, COMPLETE_BODY_BYTES_MAX, LIMITS_BODY_BYTES_MAX, POLICY_BODY_BYTES_MAX},
    cluster, date, health, idempotency, layout, limits, policies, reencrypt, restored, webhooks,
};

pub fn routes(app: &App) -> Routes {
    // A check comes before every request of a caller's API, and the router would take a sixth of its time.
    let check = routes! { app; limits::check::check => Right::Limits, LIMITS_BODY_BYTES_MAX; }.with_shortcut();
    let others = routes! { app;
        health::livez => Open;
        health::readyz => Open;
        health::metrics => Right::Metrics;
        cluster::cluster => Unbound(Right::Cluster);
        cluster::replace_node => Unbound(Right::Cluster);
        cluster::finish_upgrade => Unbound(Right::Cluster);
        date::set_date => Unbound(Right::Cluster), LIMITS_BODY_BYTES_MAX;
        layout::join_node => Unbound(Right::Cluster), LIMITS_BODY_BYTES_MAX;
        layout::drain_node => Unbound(Right::Cluster);
        layout::put_replicas => Unbound(Right::Cluster), LIMITS_BODY_BYTES_MAX;
        reencrypt::reencrypt => Unbound(Right::Cluster);
        policies::list_policies => Unbound(Right::Limits);
        policies::get_policy => Unbound(Right::Limits);
        policies::put_policy => Unbound(Right::Policies), POLICY_BODY_BYTES_MAX;
        policies::delete_policy => Unbound(Right::Policies);
        limits::batch::batch => Right::Limits, BATCH_BODY_BYTES_MAX;
        limits::refund::refund => Right::Limits, LIMITS_BODY_BYTES_MAX;
        limits::leases::extend_leases => Right::Limits, LIMITS_BODY_BYTES_MAX;
        limits::leases::settle_leases => Right::Limits, LIMITS_BODY_BYTES_MAX;
        limits::reset::reset => Unbound(Right::Policies);
        limits::usage::get_usage => Right::Limits;
        limits::assignments::assign => Unbound(Right::Policies), LIMITS_BODY_BYTES_MAX;
        limits::assignments::import_assignments => Unbound(Right::Policies), POLICY_BODY_BYTES_MAX;
        limits::assignments::list_assignments => Unbound(Right::Limits);
        idempotency::begin::begin => Right::Keys, LIMITS_BODY_BYTES_MAX;
        idempotency::complete::complete => Right::Keys, COMPLETE_BODY_BYTES_MAX;
        idempotency::abandon::abandon => Right::Keys, LIMITS_BODY_BYTES_MAX;
        idempotency::extend::extend => Right::Keys, LIMITS_BODY_BYTES_MAX;
        idempotency::settle::settle => Unbound(Right::Policies), COMPLETE_BODY_BYTES_MAX;
        idempotency::list::list_keys => Right::Keys;
        idempotency::read::read_key => Right::Keys;
        idempotency::delete::delete_key => Unbound(Right::Policies);
    };
    let operations = audit::routes(app).merge(backups::routes(app)).merge(restored::routes(app));
    check.modified(&limits::headers::Described).merge(others).merge(operations).merge(webhooks::routes(app))
}
