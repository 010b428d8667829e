/**
 * What the rules share that say what is wrong with a cluster. `ctl status`, `health` and `doctor`, the page, SQL,
 * the metrics and the alerts only render their findings. To add a finding, add a rule to status_rules.ts or
 * doctor_rules.ts, and a case to findings_test.ts.
 *
 * One cause gives one finding: a rule names the findings that would explain its own, and if one of them holds, its own
 * becomes a consequence of that. Name only what explains it for certain, or a fault hides behind another.
 *
 * @module
 */
import { commandWord, type NameOf, nodeArgument, quoteIdentifier } from "../../../base/mod.ts";
import type { BackupProblem } from "../../../pg/backup/archive/mod.ts";
import type { HistoryRecord, NamedHbaRule, Upgrade } from "../../../pg/cluster/mod.ts";
import type { BackupJobJson } from "../../backup/schemas.ts";
import type { UnroutableRule } from "../../ha/config/router_rules.ts";
import type { FindingJson, JobJson, MemberJson } from "../../ha/schemas.ts";
import type { RunsAs } from "../../platform/http/schemas.ts";
import type { ExpiringToken } from "../../platform/tokens.ts";
import type { MoveRisks } from "../../router/queries.ts";
import type { Examination, RoleDefault } from "../measure/facts.ts";
import type { ClusterView } from "../status.ts";
import type { Work } from "./work.ts";

export const MB = 1024 ** 2;
export const BUSY_SHARE = 0.8;
export const EXPLAIN = "pgraft ctl explain";
export const KEEP_SIZE = "pgraft ctl config set max_slot_wal_keep_size=SIZE";

/** A member's current state, and whatever has been measured of it. */
export type MemberFacts = MemberJson & Partial<Examination> & {
  /** The upstream that a standby tries in vain to stream from, though nothing is wrong with the standby. */
  readonly unreached?: number | null;
  /** Whether `ctl nodes stop` keeps its PostgreSQL stopped. */
  readonly isKeptStopped?: boolean;
  /** How long its agent or its postmaster has lately waited for a processor. */
  readonly cpuWaitMs?: number;
  readonly runs?: RunsAs | undefined;
};

/** The commands that depend on what starts some members. */
export function commandsFor(
  ...members: readonly Pick<MemberFacts, "name" | "runs">[]
): Record<"start" | "restart" | "files" | "grow", string> {
  const word = members.map(({ name }) => commandWord(name)).join(" ");
  const there = (command: string) => `${command}  # on ${word.replaceAll(" ", ", ")}`;
  const [grow, serve] = ["pgraft ctl join-token", "pgraft serve --config FILE"];
  const [systemd, up] = [there("sudo systemctl restart pgraft"), `docker compose up -d ${word}`];
  const restart = there(`pgraft stop --config FILE && ${serve}`);
  return {
    systemd: {
      start: there("sudo systemctl start pgraft"),
      restart: systemd,
      files: `sudo systemctl edit pgraft && ${systemd}`,
      grow,
    },
    hand: { start: there(serve), restart, files: `ulimit -n NUMBER && ${restart}`, grow },
    container: {
      start: up,
      restart: `${up} --force-recreate`,
      files: up,
      grow: "docker compose -f compose.yaml up -d",
    },
    kubernetes: {
      start: `kubectl describe pod ${word}`,
      restart: `kubectl delete pod ${word}`,
      files: `kubectl delete pod ${word}`,
      grow: "helm upgrade RELEASE CHART --reuse-values --set replicas=3",
    },
  }[members[0]?.runs ?? "systemd"];
}

/** All that the rules read. */
export interface Facts extends ClusterView {
  readonly members: readonly MemberFacts[];
  readonly nowMs: number;
  /** It also knows the members that were removed. */
  readonly nameOf: NameOf;
  /** The changes of primary, oldest first. */
  readonly history: readonly HistoryRecord[];
  /** How many standbys may be promoted; null with fewer than two data members. */
  readonly candidates: number | null;
  readonly work?: Work;
  /** From `availabilityHint`. */
  readonly serviceHint?: string | null;
  readonly jobs: readonly JobJson[];
  /** The major upgrade that has not ended. */
  readonly upgrade:
    | Pick<
      Upgrade,
      "stage" | "isDryRun" | "primary" | "formerMajor" | "to" | "kept" | "steps" | "isAnalyzed" | "failedAnalyses"
    >
    | null;
  readonly backupJob: BackupJobJson | null;
  readonly backupProblems: readonly BackupProblem[];
  readonly keys: { readonly bytes: number; readonly quotaBytes: number };
  /** Whether a former member may know the cluster secret, which is still valid. */
  readonly isSecretExposed?: boolean;
  readonly expiringTokens?: readonly ExpiringToken[];
  readonly webhookFailure?: string | null;
  /** Whether this node was removed with a lost site, and may have commits that the cluster lacks. */
  readonly hasUnsavedCommits?: boolean;
  /** Whether the node that is asked is no member any more. */
  readonly isRemoved?: boolean;
  /** This node's site, if another one has votes. */
  readonly secondSite?: string | undefined;
  readonly unroutable?: readonly UnroutableRule[];
  /** Whether the doctor asks. Only it gathers the rest. */
  readonly isDoctor?: boolean;
  /** Absent while the cluster's configuration has no rules of its own. */
  readonly hba?: readonly NamedHbaRule[] | undefined;
  /** Absent if the primary did not answer. */
  readonly risks?: MoveRisks | undefined;
}

/** A finding as a rule makes it. Most rules do not know when it began. */
export type Draft = Pick<FindingJson, "severity" | "code" | "title" | "text" | "command"> & {
  readonly since_ms?: number;
  readonly is_work?: true;
  /** The findings that would explain it, the likeliest first. */
  readonly causes: readonly Cause[];
};

/** A finding's code, and its member's ID unless it is about the whole cluster. */
export type Cause = readonly [code: string, id?: number];

export const WRITES_STOP: readonly Cause[] = [["no_majority"], ["not_writable"]];

export type Drafts = Iterable<Draft>;

/** The doctor's checks in their order, and the facts that each needs from every member before it may say "ok". */
export const CHECKS = {
  members: "state",
  reachability: "machines",
  versions: "machines",
  disks: "machines",
  clocks: "clocks",
  limits: "databases",
  hba: "state",
  certificates: "machines",
  slots: "databases",
  settings: "machines",
  database: "databases",
  sessions: "risks",
  changes: "state",
  backups: "state",
} as const;

export interface Rule {
  readonly check: keyof typeof CHECKS;
  cluster?(facts: Facts): Drafts;
  member?(member: MemberFacts, facts: Facts): Drafts;
}

export function drafter(
  severity: Draft["severity"],
): (code: string, title: string, text: string, command: string, causes?: readonly Cause[]) => Draft {
  return (code, title, text, command, causes = []) => ({ severity, code, title, text, command, causes });
}

/** Does harm now, or at the next failure. */
export const problem = drafter("problem");
/** Will do harm later, or may be intended. */
export const warning = drafter("warning");
/** Asks for nothing. */
export const notice = drafter("notice");

/** Whether an upgrade has stopped the servers on purpose. */
export function isUpgradePause({ upgrade }: Facts): boolean {
  return upgrade?.stage === "paused" || upgrade?.stage === "committed";
}

/** Whether a member serves, and its disks or its server were not measured. No server is asked during a takeover. */
export function lacksMeasurement(member: MemberFacts, { primary }: Pick<Facts, "primary">): boolean {
  const { state, open, disks, server } = member;
  const isAsked = primary !== null && (open === true || state === "streaming");
  return isServing(member) && (!disks?.every(({ usage }) => usage) || isAsked && !server);
}

export function memberOf({ members }: Facts, id?: number | null): MemberFacts | undefined {
  return members.find((one) => one.id === id);
}

export function isServing({ state }: MemberJson): boolean {
  return state === "running" || state === "streaming";
}

/** How far a streaming standby's replay is behind the primary; null for other members. */
export function bytesBehind(member: MemberJson): number | null {
  const { state, lag_bytes: unsent = null, replay_lag_bytes: unplayed } = member;
  return state === "streaming" && unsent !== null ? unsent + (unplayed ?? 0) : null;
}

export function serverLog({ id, name }: MemberFacts): string {
  return `pgraft ctl logs ${nodeArgument(id, name)} --postgresql`;
}

/** The superuser may have no password. It can always log in over the socket, which the next two functions use. */
export function asSuperuser({ name }: MemberFacts): string {
  return `on ${name}, as root or as the node's OS user`;
}

export function queryOn({ id, name }: MemberFacts): string {
  return `pgraft ctl query -m ${nodeArgument(id, name)}`;
}

export function clientOptions({ socketDir, port, superuser = "USER" }: MemberFacts): string {
  return `-h ${commandWord(socketDir ?? "SOCKET_DIRECTORY")} -p ${port ?? "PORT"} -U ${commandWord(superuser)}`;
}

export function doubleParameter(parameter: string, now: number): string {
  return `pgraft ctl config set ${parameter}=${2 * now} && pgraft ctl restart --pending`;
}

/** Whom a default is for, in the words of `ALTER ROLE`. */
export function quoteRoleDefault({ role, database }: RoleDefault): string {
  return (role === null ? "all" : quoteIdentifier(role)) +
    (database === null ? "" : ` in database ${quoteIdentifier(database)}`);
}
