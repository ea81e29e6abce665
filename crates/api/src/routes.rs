//! The API's route table: each operation, the permission that it requires, and how it is audited.

use onceward_http::{
    Routes,
    audit::{
        Audited::{Change, Unaudited},
        Section,
    },
    auth::Access::{Either, Open, OrSupport, Unbound},
    routes,
};
use onceward_settings::Right;

use crate::{
    App, audit, backups,
    bounds::{BATCH_BODY_BYTES_MAX, COMPLETE_BODY_BYTES_MAX, LIMITS_BODY_BYTES_MAX, POLICY_BODY_BYTES_MAX},
    cluster, date, deleted_policies, health, idempotency, layout, limits, policies, reencrypt, restored, webhooks,
};

pub fn routes(app: &App) -> Routes {
    // A check precedes every request to the caller's own API, so it bypasses the router, which would take a sixth of
    // its time.
    let check =
        routes! { app; limits::check::check => Right::Limits, Unaudited, LIMITS_BODY_BYTES_MAX; }.with_shortcut();
    let others = routes! { app;
        health::livez => Open, Unaudited;
        health::readyz => Open, Unaudited;
        health::metrics => Right::Metrics, Unaudited;
        cluster::cluster => Unbound(Right::Cluster), Unaudited;
        cluster::replace_node => Unbound(Right::Cluster), Change(Section::Cluster);
        cluster::cancel_replacement => Unbound(Right::Cluster), Change(Section::Cluster);
        cluster::finish_upgrade => Unbound(Right::Cluster), Change(Section::Cluster);
        date::set_date => Unbound(Right::Cluster), Change(Section::Cluster), LIMITS_BODY_BYTES_MAX;
        layout::join_node => Unbound(Right::Cluster), Change(Section::Cluster), LIMITS_BODY_BYTES_MAX;
        layout::drain_node => Unbound(Right::Cluster), Change(Section::Cluster);
        layout::drain_nodes => Unbound(Right::Cluster), Change(Section::Cluster), LIMITS_BODY_BYTES_MAX;
        layout::put_replicas => Unbound(Right::Cluster), Change(Section::Cluster), LIMITS_BODY_BYTES_MAX;
        reencrypt::reencrypt => Unbound(Right::Cluster), Change(Section::Cluster);
        policies::list_policies => Either(Right::Limits, Right::Policies), Unaudited;
        policies::get_policy => Either(Right::Limits, Right::Policies), Unaudited;
        policies::put_policy => Unbound(Right::Policies), Change(Section::Cluster), POLICY_BODY_BYTES_MAX;
        deleted_policies::delete_policy => Unbound(Right::Policies), Change(Section::Cluster);
        deleted_policies::list_deleted_policies => Either(Right::Limits, Right::Policies), Unaudited;
        deleted_policies::restore_policy => Unbound(Right::Policies), Change(Section::Cluster);
        deleted_policies::purge_deleted_policies => Unbound(Right::Policies), Change(Section::Cluster);
        deleted_policies::purge_deleted_policy => Unbound(Right::Policies), Change(Section::Cluster);
        limits::batch::batch => Right::Limits, Unaudited, BATCH_BODY_BYTES_MAX;
        limits::refund::refund => Right::Limits, Unaudited, LIMITS_BODY_BYTES_MAX;
        limits::leases::extend_leases => Right::Limits, Unaudited, LIMITS_BODY_BYTES_MAX;
        limits::leases::settle_leases => Right::Limits, Unaudited, LIMITS_BODY_BYTES_MAX;
        limits::reset::reset_rate => Unbound(Right::Limits), Unaudited, LIMITS_BODY_BYTES_MAX;
        limits::reset::reset => Either(Right::Policies, Right::Support), Change(Section::Services);
        limits::ban::ban_key => Unbound(Right::Policies), Change(Section::Services), LIMITS_BODY_BYTES_MAX;
        limits::ban_list::list_bans => Either(Right::Policies, Right::Support), Unaudited;
        limits::refused::list_refusals => Unbound(Right::Support), Unaudited;
        limits::usage::get_usage => OrSupport(Right::Limits), Unaudited;
        limits::periods::list_periods_of_key => Right::Limits, Unaudited;
        limits::periods::list_periods => Unbound(Right::Limits), Unaudited;
        limits::credits::add_credits => Unbound(Right::Policies), Change(Section::Services), LIMITS_BODY_BYTES_MAX;
        limits::purchases::list_purchases => Right::Limits, Unaudited;
        limits::purchases::revoke_credits => Unbound(Right::Policies), Change(Section::Services);
        limits::assignments::assign => Unbound(Right::Policies), Change(Section::Services), LIMITS_BODY_BYTES_MAX;
        limits::assignments::import_assignments => Unbound(Right::Policies), Change(Section::Services), POLICY_BODY_BYTES_MAX;
        limits::assignments::list_assignments => Unbound(Right::Limits), Unaudited;
        idempotency::begin::begin => Right::Keys, Unaudited, LIMITS_BODY_BYTES_MAX;
        idempotency::complete::complete => Right::Keys, Unaudited, COMPLETE_BODY_BYTES_MAX;
        idempotency::abandon::abandon => Right::Keys, Unaudited, LIMITS_BODY_BYTES_MAX;
        idempotency::extend::extend => Right::Keys, Unaudited, LIMITS_BODY_BYTES_MAX;
        idempotency::settle::settle => Unbound(Right::Policies), Change(Section::Services), COMPLETE_BODY_BYTES_MAX;
        idempotency::list::list_indeterminate_keys => Unbound(Right::Keys), Unaudited;
        idempotency::list::list_keys => Right::Keys, Unaudited;
        idempotency::read::read_key => Right::Keys, Unaudited;
        idempotency::delete::delete_key => Unbound(Right::Policies), Change(Section::Services);
    };
    let operations = audit::routes(app).merge(backups::routes(app)).merge(restored::routes(app));
    let others = others.with_snake_case(|path| ["/v1/idempotency/complete", "/v1/idempotency/settle"].contains(&path));
    let handlers = idempotency::batch::Handlers::new(app, &others);
    let others =
        others.merge(routes! { handlers; idempotency::batch::batch => Right::Keys, Unaudited, BATCH_BODY_BYTES_MAX; });
    let webhooks = webhooks::routes(app).with_snake_case(|_| true);
    check.modified(&limits::headers::Described).merge(others).merge(operations).merge(webhooks)
}
