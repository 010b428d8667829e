import {
  CLUSTER_RESPONSE,
  type ClusterJson,
  type MemberJson,
} from "../../../../server/ha/schemas.ts";
import type {
  DatabaseFacts,
  MemberFacts,
  MemberVitals,
  ServerLoad,
} from "../../../../server/health/facts.ts";
import type { Situation } from "../../../../server/health/troubles.ts";
import { sampleOf } from "../api/sample_kit.ts";

/** The time of every situation. */
export const SITUATION_MS = 1_800_000_000_000;

/** How a situation differs from a healthy cluster whose primary is n1. */
export interface SituationChange extends
  Partial<
    Pick<
      Situation,
      "nowMs" | "unmeasured" | "changes" | "candidates" | "jobs" | "backupJob"
    >
  > {
  readonly cluster?: Partial<ClusterJson>;
  /** Of the standby n2. */
  readonly member?: Partial<MemberJson>;
  /** These three are the primary's. */
  readonly facts?: Partial<MemberFacts>;
  readonly database?: Partial<DatabaseFacts>;
  readonly load?: Partial<ServerLoad>;
}

function vitalsOf({ facts, database, load }: SituationChange): MemberVitals {
  return {
    facts: {
      version: "1",
      system: "",
      nowMs: SITUATION_MS,
      settings: {},
      disks: [],
      // Lasting advice, like this, is for the doctor alone.
      maxOpenFiles: 10,
      withoutTls: ["api"],
      certificates: [],
      links: [],
      databaseError: null,
      database: {
        connections: 5,
        connectionLimit: 95,
        maxConnections: 100,
        slots: [],
        logicalSlots: [],
        maxSlots: 10,
        isSlotWalUnlimited: true,
        maxWalBytes: 0,
        oldestXidAge: 9,
        isArchiveFailing: false,
        weakCommits: [{ role: "app", database: null }],
        ...database,
      },
      ...facts,
    },
    load: { sessions: 5, nextXid: 1, locks: null, standbys: [], ...load },
    commits: { writesPerSecond: 99.6, localCommitMs: 1 },
    router: null,
  };
}

/** Builds a situation of three members. */
export function situationWith(change: SituationChange = {}): Situation {
  const {
    nowMs = SITUATION_MS,
    unmeasured = new Map(),
    changes = [],
    candidates = 2,
    jobs = [],
    backupJob = null,
  } = change;
  const standby = {
    role: "standby",
    state: "streaming",
    upstream_id: 1,
    lag_bytes: 0,
    trouble: null,
  };
  const cluster = sampleOf(CLUSTER_RESPONSE, {
    has_quorum: true,
    service: { code: "writable", writable: true, spare_nodes: 1 },
    primary: { id: 1 },
    sync: { mode: "quorum", standbys: [2, 3], required: 1 },
    backup: { text: "Restorable to 3 s ago, tested 2 days ago", problems: [] },
    members: [
      { id: 1, name: "n1", role: "primary", state: "running", trouble: null },
      { id: 2, name: "n2", ...standby, ...change.member },
      { id: 3, name: "n3", ...standby },
    ],
    ...change.cluster,
  });
  const vitals = new Map([[1, vitalsOf(change)], [2, vitalsOf({})], [
    3,
    vitalsOf({}),
  ]]);
  return {
    nowMs,
    cluster,
    vitals,
    unmeasured,
    changes,
    candidates,
    jobs,
    backupJob,
  };
}
