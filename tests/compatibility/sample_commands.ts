/**
 * Commands that no simulator gives.
 *
 * @module
 */
import { newestConfig } from "../../pg/cluster/mod.ts";
import { textToByteString } from "../../raft/node/mod.ts";
import { ARCHIVE } from "../../server/backup/member.ts";
import { BACKUP_SETUP } from "../../server/backup/setup_state.ts";
import { CLUSTER, openEpochOf } from "../../server/ha/state.ts";
import { WEBHOOK } from "../../server/health/webhook/state.ts";
import { encodeKvOperation, type KvOperation, type KvRecord } from "../../server/kv/operation.ts";
import { KV, REPLICATED_LOG } from "../../server/kv/state.ts";
import { USED_JOIN_TOKENS } from "../../server/members/credentials/join_token_state.ts";
import { CLUSTER_SECRET } from "../../server/members/credentials/secret_state.ts";
import { LOST_SITE } from "../../server/members/lost_site.ts";
import { SCHEDULE } from "../../server/operations/schedule.ts";
import { NEWEST_LEVEL } from "../../server/platform/state/level.ts";
import { LEVEL, type NodeMachine, type StatePart } from "../../server/platform/state/machine.ts";
import { MEMBER_TABLE } from "../../server/platform/state/member_table.ts";
import { type NamedToken, TOKENS } from "../../server/platform/tokens.ts";
import { sampleBackup, usableRepositoryReport } from "../kits/pg/archive/archive_kit.ts";

export interface PartCommand {
  readonly part: StatePart;
  readonly command: unknown;
}

/** Draws a whole number below a bound. */
export type Draw = (bound: number) => number;

export function commandsOf<S, C, R>(part: StatePart<S, C, R>, commands: readonly NoInfer<C>[]): PartCommand[] {
  return commands.map((command) => ({ part, command }));
}

export const SAMPLE_KV_RECORD: KvRecord = {
  key: textToByteString("loaded"),
  value: textToByteString("value"),
  createRevision: 3,
  modRevision: 5,
  version: 2,
  createdAtMs: 1000,
  updatedAtMs: 2000,
};

export function sampleToken(name: string, createdAtMs: number): NamedToken {
  return { name, right: "read", prefix: "", hash: `hash of ${name}`, createdAtMs, expiresAtMs: null };
}

/** Commands for the parts beside the cluster and its archive. Most fit the state, and some are outdated. */
export function smallCommands(machine: NodeMachine, draw: Draw): PartCommand[] {
  const atMs = machine.getLastAppliedIndex() * 3_600_000;
  const [name, id, miss] = [`name${draw(6)}`, 1 + draw(4), Number(draw(5) === 0)];
  const pick = <T>(items: readonly T[]): T | undefined => items[draw(items.length)];
  const [key, value] = [textToByteString(name), textToByteString(`value${draw(3)}`)];
  const revision = machine.get(KV).revision();
  const { id: jobId = 0, revision: jobRevision = 0 } = pick(machine.get(SCHEDULE)) ?? {};
  const { count, waiting } = machine.get(WEBHOOK);
  const message = { id: `${atMs}`, timestamp: "", cluster: "shop", severity: "warning", text: "News" } as const;
  const finding = {
    code: "node_unreachable",
    severity: "warning",
    member: name,
    title: "Silent",
    text: "",
    command: "",
  } as const;
  const restart = { kind: "restart", nodes: null, role: null, pending: false, inPlace: false } as const;
  const operations: KvOperation[] = [
    { type: "put", key, value, returnPrevious: miss === 1, atMs },
    { type: "put", key, value, returnPrevious: true, atMs: undefined },
    draw(8) === 0 ? { type: "delete_all" } : { type: "delete", key },
    { type: "compare_and_set", key, expected: { type: "value", value }, value: miss ? null : key, atMs },
    { type: "compare_and_set", key, expected: { type: "mod_revision", modRevision: miss * revision }, value, atMs },
    { type: "compact", revision: draw(revision + 3) },
    { type: "load", revision: draw(revision + 9), records: [SAMPLE_KV_RECORD] },
  ];
  return [
    ...commandsOf(LEVEL, [NEWEST_LEVEL, { level: 1000, since: "later", isFirst: true }]),
    ...commandsOf(KV, operations.map(encodeKvOperation)),
    ...commandsOf(REPLICATED_LOG, [value]),
    ...commandsOf(MEMBER_TABLE, [{ id, name, api: `${name}:8008`, kind: "database", version: "0.1.0", maxLevel: 1 }]),
    ...commandsOf(CLUSTER_SECRET, [
      { type: "rotate", secret: name, unknownTo: [] },
      { type: "depart", departure: { id: 1, incarnation: miss, cause: "removal" } },
      { type: "rotate", secret: name, unknownTo: [miss] },
    ]),
    ...commandsOf(LOST_SITE, [{ epoch: id, atMs, members: [{ id, address: `${name}:7400`, incarnation: 7 }] }]),
    ...commandsOf(TOKENS, [
      { type: "create", token: sampleToken(name, atMs) },
      { type: "create", token: { ...sampleToken(name, atMs), isSession: true, expiresAtMs: atMs + 1000 } },
      { type: "revoke", name },
    ]),
    ...commandsOf(USED_JOIN_TOKENS, [
      { tokenId: name, attempt: `${miss}`, replaces: id === 1 ? { id, incarnation: 7 } : null, takenIds: [1, id] },
    ]),
    ...commandsOf(SCHEDULE, [
      { type: "add", request: { action: restart, atMs: miss ? null : atMs, createdAtMs: atMs, author: name } },
      { type: "add", request: { action: { kind: "site", site: name }, atMs: id, createdAtMs: atMs, author: name } },
      { type: "cancel", id: jobId, atMs },
      { type: "update", id: jobId, revision: jobRevision + miss, progress: { state: "running" } },
      { type: "update", id: jobId + miss, revision: jobRevision, progress: { state: "done", text: "Done" } },
    ]),
    ...commandsOf(BACKUP_SETUP, [
      { type: "share", credentials: name },
      { type: "prepare", way: name, credentials: name, former: null },
      { type: "commit", credentials: miss ? null : name },
    ]),
    ...commandsOf(WEBHOOK, [
      { type: "set", target: miss ? null : { url: `https://${name}`, secret: name }, epoch: id },
      { type: "add", count: count + miss, message: { ...message, event: "finding.began", finding } },
      { type: "add", count, message: { ...message, event: "finding.ended", finding } },
      { type: "add", count, message: { ...message, event: "primary.changed", change: { epoch: id } } },
      { type: "tried", id: pick(waiting)?.id ?? "", failure: miss ? "Refused" : null },
    ]),
  ];
}

/** The steps of a backup's job. */
export function backupCommands(machine: NodeMachine, draw: Draw): PartCommand[] {
  const { archive } = machine.get(ARCHIVE);
  if (!archive) return [];
  const { position: { lsn, timeline }, jobs, backups } = archive;
  const [id, atMs] = [jobs.at(-1)?.id ?? "", machine.getLastAppliedIndex() * 60_000];
  const parent = draw(2) === 0 ? backups.at(-1)?.id ?? null : null;
  const backup = sampleBackup(0, { id, parent, timeline, startLsn: lsn, endLsn: lsn + Number(draw(8) === 0) });
  return commandsOf(ARCHIVE, [
    { type: "request", task: { kind: "full", name: null }, atMs },
    { type: "assign", epoch: openEpochOf(machine), id, member: 1 + draw(3) },
    { type: "finish", id, text: "Done", atMs, result: { kind: "backup", backup } },
  ]);
}

/** What operators and rare events do to the cluster and its archive, fitted to the state. */
export function rareCommands(machine: NodeMachine, draw: Draw): PartCommand[] {
  const [cluster, { archive: current, former }] = [machine.get(CLUSTER), machine.get(ARCHIVE)];
  const [epoch, id, atMs, isSet] = [openEpochOf(machine), 1 + draw(4), 1_000_000 * draw(100), draw(2) === 0];
  const config = newestConfig(cluster);
  const archive = current ?? former[0];
  const [backup = "", job = ""] = [archive?.backups[draw(archive.backups.length)]?.id, archive?.jobs.at(-1)?.id];
  const ofUpgrade = { type: "upgrade", number: cluster.upgrade?.number ?? 0, atMs } as const;
  const key = { id: `key${id}`, secret: `secret${id}` };
  return [
    ...commandsOf(CLUSTER, [
      ...(["count", "leave", "stay", "forget", "exclude"] as const).map((type) => ({ type, id })),
      { type: "leave", id, leftGroup: true },
      { type: "away", id, away: isSet },
      { type: "maintenance", id, maintenance: isSet, ...draw(2) === 0 && { stopped: true } },
      { type: "task", id, kind: isSet ? "restart" : "reinit", inPlace: draw(2) === 0, atMs },
      { type: "mode", mode: isSet ? "off" : "strict" },
      { type: "pause", paused: isSet },
      { type: "switchover", epoch, target: isSet ? id : null },
      ...config
        ? [
          {
            ...config,
            type: "configure",
            after: config.version - draw(2),
            parameters: { work_mem: `${id}MB` },
          } as const,
        ]
        : [],
      ...(["commit", "release", "finish", "rollback"] as const).map((step) => ({ ...ofUpgrade, step })),
      { ...ofUpgrade, step: isSet ? "removal_failed" : "analysis_failed", id, why: "No room" },
      { ...ofUpgrade, step: "prepared", id, major: 18, rehearsalMs: null, hasChecksums: isSet, notes: [] },
    ]),
    ...backupCommands(machine, draw),
    ...!archive ? [] : commandsOf(ARCHIVE, [
      { type: "target", member: id, report: isSet ? usableRepositoryReport() : null },
      { type: "keys", keys: [key], replaces: isSet, atMs },
      { type: "keys_kept", ids: [key.id] },
      { type: "end", epoch, isFollowed: isSet },
      { type: "expire", epoch, archive: archive.id },
      { type: "forget", epoch, archive: archive.id },
      { type: "command", epoch, progress: null },
      { type: "trouble", epoch, why: "No room" },
      { type: "gap", epoch, archive: archive.id, toLsn: archive.position.lsn + 10_000 * draw(3), why: "Lost" },
      { type: "request", task: isSet ? { kind: "test", backup } : { kind: "full", name: `name${id}` }, atMs },
      { type: "progress", id: job, text: "Half" },
      {
        type: "fail",
        id: job,
        text: "Bad",
        atMs,
        fault: { damaged: isSet ? [] : [backup] },
      },
      { type: "finish", id: job, text: "Good", atMs, result: { kind: "test", passed: [backup], isRestored: isSet } },
      { type: "keep", id: backup, isKept: isSet },
      { type: "delete", ids: [backup] },
      { type: "trim", ids: [backup] },
      {
        type: "claim",
        epoch,
        archive: archive.id,
        claim: { number: archive.claim.number + draw(2), nonce: `nonce${id}` },
      },
      { type: "claim_lost", epoch, archive: archive.id, number: archive.claim.number - draw(2) },
      { type: "claims_expired", epoch, archive: archive.id, number: draw(archive.claim.number) },
      { type: "recover" },
    ]),
  ];
}
