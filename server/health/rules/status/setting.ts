/**
 * Health rules for cluster-wide settings that reduce safety, do not work, or are not applied yet.
 *
 * @module
 */
import { isFixedAtStart, ownedReason } from "../../../../pg/instance/mod.ts";
import { ASYNCHRONOUS_DETAIL } from "../../../ha/policy_messages.ts";
import type { Facts, MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";

export const SETTING_RULES: readonly Rule[] = [
  { check: "settings", cluster: checkClusterSettings },
  { check: "settings", cluster: checkAlterSystem },
  { check: "settings", cluster: checkPendingRestart },
];

function* checkClusterSettings({ paused, sync, webhookFailure, doctor }: Facts): Drafts {
  if (sync?.mode === "off") {
    yield {
      // The mode is a deliberate choice, so only `pgraft ctl health doctor` warns about it.
      severity: doctor ? "warning" : "notice",
      code: "asynchronous",
      title: "replication is asynchronous",
      text: ASYNCHRONOUS_DETAIL,
      command: "pgraft ctl replication mode quorum",
    };
  }
  if (webhookFailure) {
    yield {
      severity: "warning",
      code: "webhook",
      title: "the webhook is failing",
      text: `Notifications are queued because ${webhookFailure}`,
      command: "pgraft ctl config webhook test",
    };
  }
  if (paused) {
    yield {
      severity: "problem",
      code: "paused",
      title: "failover is paused",
      text: "No standby will be promoted if the primary fails",
      command: "pgraft ctl failover resume",
    };
  }
}

/** Reports parameters that were set on single servers, bypassing the cluster configuration. */
function* checkAlterSystem({ members }: Facts): Drafts {
  const alteredOn = ({ server }: MemberFacts): readonly string[] => server?.altered ?? [];
  const affected = members.filter((member) => alteredOn(member).length > 0);
  if (affected.length === 0) return;

  yield {
    severity: "warning",
    code: "alter_system",
    title: `ALTER SYSTEM was used on ${affected.map(({ name }) => name).join(" and ")}`,
    text: describeAltered(new Set(affected.flatMap(alteredOn))),
    command: "pgraft ctl config adopt",
    // If ALTER SYSTEM has made the primary read-only, that more specific finding takes precedence.
    causes: affected.map(({ id }) => ({ code: "read_only", memberId: id })),
  };
}

/**
 * Describes the effect of ALTER SYSTEM on each parameter. It has none on those that pgraft manages (`owned`) or sets at
 * server start (`fixed`). The rest are `effective`, but only on the server where the command was run.
 */
function describeAltered(parameters: ReadonlySet<string>): string {
  const { owned, fixed, effective } = Object.groupBy(parameters, (name) => {
    if (ownedReason(name)) return "owned";
    return isFixedAtStart(name) ? "fixed" : "effective";
  });

  const sentences: string[] = [];
  if (owned) {
    sentences.push(
      `ALTER SYSTEM has no effect on ${owned.join(", ")}, which pgraft manages`,
      "The suggested command removes these entries without applying them",
    );
  }
  if (fixed) {
    sentences.push(
      `ALTER SYSTEM has no effect on ${fixed.join(", ")} until the value is adopted into the cluster configuration`,
    );
  }
  if (effective) {
    sentences.push(
      `${effective.join(", ")} may change when the primary changes, because ALTER SYSTEM affects only one node`,
      "Adopt the changes into the cluster configuration, or add --discard to revert them",
    );
  }
  return sentences.join(". ");
}

function* checkPendingRestart({ members }: Facts): Drafts {
  const pending = new Set(members.flatMap(({ config }) => config?.pending_restart ?? []));
  if (pending.size === 0) return;

  yield {
    severity: "notice",
    code: "restart",
    title: "changed settings require a restart",
    text: [...pending].join(", "),
    command: "pgraft ctl restart --pending",
  };
}
