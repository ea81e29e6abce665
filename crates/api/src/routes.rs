//! The API's route table: each operation, the permission that it requires, and how it is audited.

use onceward_http::{
    Routes,
    audit::{
        AuditMode::{Change, Unaudited},
        AuditSection,
    },
    auth::AccessRequirement::{Either, Open, OrSupport, Unbound},
    routes,
};
use onceward_services::{
    Services,
    bounds::{LIMITS_BODY_BYTES_MAX, POLICY_BODY_BYTES_MAX},
};
use onceward_settings::Permission;

use crate::{
    audit, backups,
    bounds::{BATCH_BODY_BYTES_MAX, COMPLETE_BODY_BYTES_MAX},
    cluster, date, deleted_policies, health, idempotency, layout, limits, policies, reencrypt, restored, webhooks,
};

pub fn routes(services: &Services) -> Routes {
    // A check precedes every request to the caller's own API, so it bypasses the router, which would take a sixth of
    // its time.
    let check = routes! { services; limits::check::check => Permission::Limits, Unaudited, LIMITS_BODY_BYTES_MAX; }
        .with_fast_path();
    let others = routes! { services;
        health::livez => Open, Unaudited;
        health::readyz => Open, Unaudited;
        health::metrics => Permission::Metrics, Unaudited;
        cluster::cluster => Unbound(Permission::Cluster), Unaudited;
        cluster::replace_node => Unbound(Permission::Cluster), Change(AuditSection::Cluster);
        cluster::cancel_replacement => Unbound(Permission::Cluster), Change(AuditSection::Cluster);
        cluster::finish_upgrade => Unbound(Permission::Cluster), Change(AuditSection::Cluster);
        date::set_date => Unbound(Permission::Cluster), Change(AuditSection::Cluster), LIMITS_BODY_BYTES_MAX;
        layout::join_node => Unbound(Permission::Cluster), Change(AuditSection::Cluster), LIMITS_BODY_BYTES_MAX;
        layout::drain_node => Unbound(Permission::Cluster), Change(AuditSection::Cluster);
        layout::drain_nodes => Unbound(Permission::Cluster), Change(AuditSection::Cluster), LIMITS_BODY_BYTES_MAX;
        layout::put_replicas => Unbound(Permission::Cluster), Change(AuditSection::Cluster), LIMITS_BODY_BYTES_MAX;
        reencrypt::reencrypt => Unbound(Permission::Cluster), Change(AuditSection::Cluster);
        policies::list_policies => Either(Permission::Limits, Permission::Policies), Unaudited;
        policies::get_policy => Either(Permission::Limits, Permission::Policies), Unaudited;
        policies::put_policy => Unbound(Permission::Policies), Change(AuditSection::Cluster), POLICY_BODY_BYTES_MAX;
        deleted_policies::delete_policy => Unbound(Permission::Policies), Change(AuditSection::Cluster);
        deleted_policies::list_deleted_policies => Either(Permission::Limits, Permission::Policies), Unaudited;
        deleted_policies::restore_policy => Unbound(Permission::Policies), Change(AuditSection::Cluster);
        deleted_policies::purge_deleted_policies => Unbound(Permission::Policies), Change(AuditSection::Cluster);
        deleted_policies::purge_deleted_policy => Unbound(Permission::Policies), Change(AuditSection::Cluster);
        limits::batch::batch => Permission::Limits, Unaudited, BATCH_BODY_BYTES_MAX;
        limits::refund::refund => Permission::Limits, Unaudited, LIMITS_BODY_BYTES_MAX;
        limits::leases::extend_leases => Permission::Limits, Unaudited, LIMITS_BODY_BYTES_MAX;
        limits::leases::settle_leases => Permission::Limits, Unaudited, LIMITS_BODY_BYTES_MAX;
        limits::reset::reset_rate => Unbound(Permission::Limits), Unaudited, LIMITS_BODY_BYTES_MAX;
        limits::reset::reset => Either(Permission::Policies, Permission::Support), Change(AuditSection::Services);
        limits::ban::ban_key => Unbound(Permission::Policies), Change(AuditSection::Services), LIMITS_BODY_BYTES_MAX;
        limits::ban_list::list_bans => Either(Permission::Policies, Permission::Support), Unaudited;
        limits::refusal_list::list_refusals => Unbound(Permission::Support), Unaudited;
        limits::usage::get_usage => OrSupport(Permission::Limits), Unaudited;
        limits::periods::list_periods_of_key => Permission::Limits, Unaudited;
        limits::periods::list_periods => Unbound(Permission::Limits), Unaudited;
        limits::credits::add_credits => Unbound(Permission::Policies), Change(AuditSection::Services), LIMITS_BODY_BYTES_MAX;
        limits::purchases::list_purchases => Permission::Limits, Unaudited;
        limits::purchases::revoke_credits => Unbound(Permission::Policies), Change(AuditSection::Services);
        limits::assignments::assign => Unbound(Permission::Policies), Change(AuditSection::Services), LIMITS_BODY_BYTES_MAX;
        limits::assignments::import_assignments => Unbound(Permission::Policies), Change(AuditSection::Services), POLICY_BODY_BYTES_MAX;
        limits::assignments::list_assignments => Unbound(Permission::Limits), Unaudited;
        idempotency::begin::begin => Permission::Keys, Unaudited, LIMITS_BODY_BYTES_MAX;
        idempotency::complete::complete => Permission::Keys, Unaudited, COMPLETE_BODY_BYTES_MAX;
        idempotency::abandon::abandon => Permission::Keys, Unaudited, LIMITS_BODY_BYTES_MAX;
        idempotency::extend::extend => Permission::Keys, Unaudited, LIMITS_BODY_BYTES_MAX;
        idempotency::settle::settle => Unbound(Permission::Policies), Change(AuditSection::Services), COMPLETE_BODY_BYTES_MAX;
        idempotency::list::list_indeterminate_keys => Unbound(Permission::Keys), Unaudited;
        idempotency::list::list_keys => Permission::Keys, Unaudited;
        idempotency::read::read_key => Permission::Keys, Unaudited;
        idempotency::delete::release_key => Unbound(Permission::Policies), Change(AuditSection::Services);
        idempotency::delete::delete_key => Unbound(Permission::Policies), Change(AuditSection::Services);
        idempotency::batch::batch => Permission::Keys, Unaudited, BATCH_BODY_BYTES_MAX;
    };
    let operations = audit::routes(services).merge(backups::routes(services)).merge(restored::routes(services));
    let has_messages =
        |path: &str| ["/v1/idempotency/complete", "/v1/idempotency/settle", "/v1/idempotency-batch"].contains(&path);
    let others = others.with_snake_case_aliases(has_messages);
    let webhooks = webhooks::routes(services).with_snake_case_aliases(|_| true);
    check.with_openapi_modifier(&limits::headers::RateLimitHeaderDocs).merge(others).merge(operations).merge(webhooks)
}
