import {
  applyArchiveCommand,
  type ArchiveState,
  NO_ARCHIVE,
} from "../../../pg/archive/mod.ts";
import {
  applyCommand,
  type ClusterState,
  decodeClusterCommand,
  decodeState,
  EMPTY_STATE,
  encodeState,
  newestConfig,
} from "../../../pg/cluster/mod.ts";
import type {
  Index,
  RaftOperation,
  RaftStateMachine,
  SnapshotRestore,
  Term,
} from "../../../raft/mod.ts";
import { applySchedule, type ScheduledJob } from "../../ha/schedule.ts";
import { createLogMachine, type LogMachine } from "../../kv/log_machine.ts";
import { noteTerm, termAtPosition, type TermSpan } from "../../kv/log_terms.ts";
import { createKvMachine, type KvMachine } from "../../kv/machine.ts";
import { applyJoin, type UsedJoinToken } from "../../members/joins.ts";
import { type ClusterSecret, decodeSecret } from "../../members/secret.ts";
import {
  applySql,
  EMPTY_SQL_QUEUE,
  type SqlOperation,
  type SqlQueue,
} from "../../sql/queue.ts";
import {
  applyTokens,
  type NamedToken,
  NO_TOKENS,
  type TokenTable,
} from "../http/tokens.ts";
import { decodePartOperation, type PartOperation } from "./envelope.ts";
import {
  type ChangeState,
  createIdempotencyTable,
  IDEMPOTENCY_KEY_REUSED,
  IDEMPOTENCY_OK,
  type IdempotencyKey,
  type IdempotencyTable,
  lookUpIdempotencyKey,
  restoreIdempotencyTable,
  snapshotIdempotencyTable,
  stateOfChange,
  storeIdempotentResult,
} from "./idempotency.ts";
import {
  applyMemberInfo,
  type MemberTable,
  snapshotMembers,
} from "./members.ts";
import {
  applyRaftTiming,
  type RaftTimingSettings,
  UNSET_RAFT_TIMING,
} from "./raft_timing.ts";

/** A node's replicated state. */
export interface NodeMachine extends RaftStateMachine {
  readonly kv: KvMachine;
  readonly log: LogMachine;
  /** The cluster's `kv_quota`. */
  quotaBytes(): number;
  /** The information that the nodes registered. */
  members(): MemberTable;
  /** The state of the PostgreSQL cluster: its primary and its history. */
  cluster(): ClusterState;
  /** The term in which an entry of the log was committed; 0 where that is not known. */
  logTerm(position: number): Term;
  /** The Raft timing shared by all nodes. */
  settings(): RaftTimingSettings;
  /** The secret that new nodes need to join. */
  secret(): ClusterSecret;
  /** Statements for the primary to run. */
  sql(): SqlQueue;
  /** The named API tokens, in addition to those from token files. */
  tokens(): TokenTable;
  /** The scheduled and running jobs, and the last that ended. */
  schedule(): readonly ScheduledJob[];
  /** How far WAL is archived, and the base backups. */
  archive(): ArchiveState;
  /** The outcome of a request, by its idempotency key. */
  change(key: Uint8Array): ChangeState;
}

interface NodeMachineState {
  readonly kv: KvMachine;
  readonly log: LogMachine;
  members: MemberTable;
  once: IdempotencyTable;
  cluster: ClusterState;
  logTerms: TermSpan[];
  settings: RaftTimingSettings;
  secret: ClusterSecret;
  sql: SqlQueue;
  tokens: TokenTable;
  joins: readonly UsedJoinToken[];
  schedule: readonly ScheduledJob[];
  archive: ArchiveState;
  applied: Index;
}

/** The `kv_quota` of a cluster that has no configuration yet. */
const DEFAULT_QUOTA_BYTES = 64 << 20;

/** The sections of a snapshot. Each piece starts with its section number. */
const SECTIONS = {
  kv: 0,
  log: 1,
  members: 2,
  once: 3,
  cluster: 4,
  logTerms: 5,
  settings: 6,
  sql: 7,
  tokens: 8,
  joins: 9,
  schedule: 10,
  archive: 11,
  secret: 12,
} as const;

function emptyParts(): Omit<NodeMachineState, "kv" | "log"> {
  return {
    members: new Map(),
    once: createIdempotencyTable(),
    cluster: EMPTY_STATE,
    logTerms: [],
    settings: UNSET_RAFT_TIMING,
    secret: null,
    sql: EMPTY_SQL_QUEUE,
    tokens: NO_TOKENS,
    joins: [],
    schedule: [],
    archive: NO_ARCHIVE,
    applied: 0,
  };
}

/**
 * Makes a node's replicated state, empty.
 *
 * @returns The machine.
 */
export function createNodeMachine(): NodeMachine {
  const quotaBytes = (): number =>
    newestConfig(state.cluster)?.cluster.kvQuotaBytes ?? DEFAULT_QUOTA_BYTES;
  const state: NodeMachineState = {
    kv: createKvMachine({ maxSizeBytes: quotaBytes }),
    log: createLogMachine({ quotaBytes }),
    ...emptyParts(),
  };
  return {
    kv: state.kv,
    log: state.log,
    quotaBytes,
    members: () => state.members,
    cluster: () => state.cluster,
    logTerm: (position) => termAtPosition(state.logTerms, position),
    settings: () => state.settings,
    secret: () => state.secret,
    sql: () => state.sql,
    tokens: () => state.tokens,
    schedule: () => state.schedule,
    archive: () => state.archive,
    change: (key) => stateOfChange(state.once, key),
    applyOperation: (operation, index, term = 0) =>
      apply(state, operation, { index, term }),
    createSnapshot: (index) => createSnapshot(state, index),
    restoreFromSnapshot: (index) => restore(state, index),
    getLastAppliedIndex: () => state.applied,
  };
}

/** An operation's position in the Raft log. */
interface EntryPosition {
  readonly index: Index;
  readonly term: Term;
}

function apply(
  state: NodeMachineState,
  { data }: RaftOperation,
  at: EntryPosition,
): Uint8Array {
  const operation = decodePartOperation(data);
  state.applied = at.index;
  return operation.once
    ? applyIdempotent(state, operation, operation.once, at)
    : applyPart(state, operation, at);
}

function applyIdempotent(
  state: NodeMachineState,
  operation: PartOperation,
  once: IdempotencyKey,
  at: EntryPosition,
): Uint8Array {
  const verdict = lookUpIdempotencyKey(state.once, once);
  if (verdict.kind === "reused") return Uint8Array.of(IDEMPOTENCY_KEY_REUSED);
  if (verdict.kind === "repeated") return verdict.result;
  const inner = applyPart(state, operation, at);
  const result = new Uint8Array(1 + inner.length);
  result[0] = IDEMPOTENCY_OK;
  result.set(inner, 1);
  storeIdempotentResult(state.once, once, result);
  return result;
}

function applyPart(
  state: NodeMachineState,
  { part, data }: PartOperation,
  at: EntryPosition,
): Uint8Array {
  switch (part) {
    case "kv":
      return state.kv.applyOperation({ kind: "custom", data }, at.index);
    case "log":
      return applyLog(state, data, at);
    case "members":
      applyMemberInfo(state.members, data);
      return new Uint8Array();
    case "cluster": {
      const applied = applyCommand(state.cluster, decodeClusterCommand(data));
      state.cluster = applied.state;
      return encodeJson(applied.result);
    }
    case "settings": {
      const secret = decodeSecret(data);
      if (secret !== null) {
        state.secret = secret;
        return encodeJson({ kind: "done" });
      }
      const applied = applyRaftTiming(state.settings, data);
      state.settings = applied.state;
      return encodeJson(applied.result);
    }
    case "sql": {
      const applied = applySql(state.sql, data, withOpenEpoch(state, at));
      state.sql = applied.queue;
      return encodeJson(applied.result);
    }
    case "joins": {
      const applied = applyJoin(state.joins, decodeJson(data));
      state.joins = applied.joins;
      return encodeJson(applied.result);
    }
    case "schedule": {
      const applied = applySchedule(state.schedule, decodeJson(data), at.index);
      state.schedule = applied.jobs;
      return encodeJson(applied.result);
    }
    case "archive": {
      const applied = applyArchiveCommand(
        state.archive,
        decodeJson(data),
        withOpenEpoch(state, at),
      );
      state.archive = applied.state;
      return encodeJson(applied.result);
    }
    case "tokens": {
      const applied = applyTokens(state.tokens, data);
      state.tokens = applied.table;
      return encodeJson(applied.result);
    }
  }
}

function withOpenEpoch(
  { cluster: { phase } }: NodeMachineState,
  at: EntryPosition,
): EntryPosition & { readonly openEpoch: number } {
  return { ...at, openEpoch: phase.kind === "open" ? phase.epoch : 0 };
}

function applyLog(
  state: NodeMachineState,
  data: Uint8Array,
  at: EntryPosition,
): Uint8Array {
  const { log, logTerms } = state;
  const before = log.lastPosition();
  const result = log.applyOperation({ kind: "wal_entry", data }, at.index);
  const position = log.lastPosition();
  if (position > before) {
    noteTerm(logTerms, position, at.term, log.firstPosition());
  }
  return result;
}

function encodeJson(value: unknown): Uint8Array {
  return new TextEncoder().encode(JSON.stringify(value));
}

function decodeJson<T>(bytes: Uint8Array): T {
  return JSON.parse(new TextDecoder().decode(bytes));
}

function createSnapshot(
  state: NodeMachineState,
  index: Index,
): Iterable<Uint8Array> {
  // All parts are captured now; their pieces are pulled later.
  return joinSections([
    [SECTIONS.members, snapshotMembers(state.members)],
    [SECTIONS.once, snapshotIdempotencyTable(state.once)],
    [SECTIONS.cluster, [encodeState(state.cluster)]],
    [SECTIONS.logTerms, [encodeJson(state.logTerms)]],
    [SECTIONS.settings, [encodeJson(state.settings)]],
    [SECTIONS.secret, [encodeJson(state.secret)]],
    [SECTIONS.sql, state.sql.operations.map(encodeJson)],
    [SECTIONS.tokens, [...state.tokens.values()].map(encodeJson)],
    [SECTIONS.joins, state.joins.map(encodeJson)],
    [SECTIONS.schedule, state.schedule.map(encodeJson)],
    [
      SECTIONS.archive,
      [encodeJson(state.archive)],
    ],
    [SECTIONS.kv, state.kv.createSnapshot(index)],
    [SECTIONS.log, state.log.createSnapshot(index)],
  ]);
}

function joinSections(
  sections: readonly (readonly [number, Iterable<Uint8Array>])[],
): Iterable<Uint8Array> {
  const iterators = sections.map(([section, pieces]) => ({
    section,
    pieces: pieces[Symbol.iterator](),
  }));
  const iterator: Iterator<Uint8Array> = {
    next(): IteratorResult<Uint8Array> {
      for (const { section, pieces } of iterators) {
        const next = pieces.next();
        if (!next.done) {
          return { done: false, value: prefixSection(section, next.value) };
        }
      }
      return { done: true, value: undefined };
    },
    return(): IteratorResult<Uint8Array> {
      // Each part keeps pre-images until its iterator is ended.
      for (const { pieces } of iterators) pieces.return?.();
      return { done: true, value: undefined };
    },
  };
  return { [Symbol.iterator]: () => iterator };
}

function prefixSection(section: number, piece: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(1 + piece.length);
  bytes[0] = section;
  bytes.set(piece, 1);
  return bytes;
}

function restore(state: NodeMachineState, index: Index): SnapshotRestore {
  const kv = state.kv.restoreFromSnapshot(index);
  const log = state.log.restoreFromSnapshot(index);
  const next = emptyParts();
  const operations: SqlOperation[] = [];
  const joins: UsedJoinToken[] = [];
  const schedule: ScheduledJob[] = [];
  const tokens = new Map<string, NamedToken>();
  return {
    piece(data): void {
      const piece = data.subarray(1);
      switch (data[0]) {
        case SECTIONS.kv:
          return kv.piece(piece);
        case SECTIONS.log:
          return log.piece(piece);
        case SECTIONS.members:
          return applyMemberInfo(next.members, piece);
        case SECTIONS.once:
          return restoreIdempotencyTable(next.once, piece);
        case SECTIONS.cluster:
          next.cluster = decodeState(piece);
          return;
        case SECTIONS.logTerms:
          next.logTerms = decodeJson(piece);
          return;
        case SECTIONS.settings:
          next.settings = decodeJson(piece);
          return;
        case SECTIONS.secret:
          next.secret = decodeJson(piece);
          return;
        case SECTIONS.sql:
          return void operations.push(decodeJson(piece));
        case SECTIONS.joins:
          return void joins.push(decodeJson(piece));
        case SECTIONS.schedule:
          return void schedule.push(decodeJson(piece));
        case SECTIONS.archive:
          next.archive = decodeJson(piece);
          return;
        case SECTIONS.tokens: {
          const token = decodeJson<NamedToken>(piece);
          tokens.set(token.hash, token);
          return;
        }
        default:
          throw unknownSection(data[0]);
      }
    },
    done(): void {
      kv.done();
      log.done();
      Object.assign(state, next, {
        sql: { operations },
        tokens,
        joins,
        schedule,
        applied: index,
      });
    },
  };
}

function unknownSection(section: number | undefined): RangeError {
  return new RangeError(
    `Section ${section} of a snapshot is unknown: run the same version on every member`,
  );
}
