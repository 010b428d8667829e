import { withMeasurements } from "../../../server/health/findings/findings.ts";
import type { Examination, Vitals } from "../../../server/health/measure/facts.ts";
import type { ServerFacts, SlotFacts } from "../../../server/health/measure/server_facts.ts";
import type { Facts, MemberFacts } from "../../../server/health/rules/facts.ts";
import type { ClusterView } from "../../../server/health/status.ts";
import { CLUSTER_RESPONSE, type MemberJson } from "../../../server/status/schemas.ts";
import { sampleOf } from "./api/sample_kit.ts";

/** The time of all facts. */
export const FACTS_MS = 1_800_000_000_000;

/** A replication slot that is being read. */
export const SAMPLE_SLOT: SlotFacts = {
  name: "s",
  type: "physical",
  database: null,
  managed: false,
  active: true,
  wal_status: "reserved",
  restart_lsn: "0/1",
  retained_bytes: 0,
  safe_bytes: 1024 ** 3,
  isTemporary: false,
  isFailover: null,
  isCopy: false,
  isUsable: true,
};

const SERVER: ServerFacts = {
  startedAtMs: 0,
  version: 170010,
  replayedAtMs: null,
  isReplayPaused: false,
  senders: [],
  sessions: 5,
  connections: 5,
  connectionLimit: 95,
  maxConnections: 100,
  mayWaitForLock: false,
  slots: [SAMPLE_SLOT],
  subscriptions: [],
  maxSlots: 10,
  isSlotWalUnlimited: false,
  maxWalBytes: 1024 ** 3,
  sharedBuffers: "128MB",
  nextXid: 1,
  oldestXidAge: 9,
  oldestMultixactAge: 0,
  isArchiveFailing: false,
  readOnlyFile: null,
  hasSsl: true,
  hidesWarnings: false,
  hiddenWarnings: [],
  oversizedDefaults: [],
  otherCollations: [],
  altered: [],
  disabled: [],
};

/** How a cluster differs from a healthy one whose primary is n1. */
export interface FactsChange extends
  Partial<
    Pick<
      Facts,
      | "nowMs"
      | "history"
      | "candidates"
      | "jobs"
      | "upgrade"
      | "backupProblems"
      | "keys"
      | "secondSite"
      | "expiringTokens"
      | "isSecretExposed"
    >
  > {
  readonly cluster?: Partial<ClusterView>;
  readonly isDoctor?: boolean;
  readonly ids?: readonly number[];
  readonly postgres?: string;
  readonly hba?: readonly string[];
  /** Of the standby n2. */
  readonly member?: Partial<MemberJson>;
  /** Of any member, by its ID. */
  readonly each?: Readonly<Record<number, Partial<MemberFacts>>>;
  /** What the primary has measured. */
  readonly measured?: Partial<Examination>;
  readonly server?: Partial<ServerFacts>;
}

/** What a member measures, for its vitals and for the doctor. */
export function measuredWith({ measured, server }: FactsChange = {}): Examination & Vitals {
  return {
    version: "0.10.0",
    system: "",
    nowMs: FACTS_MS,
    superuser: "postgres",
    socketDir: "/run/pg",
    settings: {},
    disks: [],
    isRaftDiskFull: false,
    isRouterHung: false,
    maxOpenFiles: 65536,
    machine: null,
    certificates: [],
    withoutTls: [],
    links: [],
    weakCommits: [],
    server: { ...SERVER, ...server },
    locks: null,
    failure: null,
    commits: { writesPerSecond: 99.6, localCommitMs: 1 },
    router: null,
    ...measured,
  };
}

/** A row of `pg_stat_replication` for a member. */
export function senderWith(id: number, flushLagMs: number, replayLagMs: number | null): ServerFacts["senders"][number] {
  return {
    usename: null,
    application_name: `pgraft_${id}_1_1`,
    client_addr: null,
    state: "streaming",
    sync_state: "quorum",
    sync_priority: 1,
    flushLagMs,
    replayLagMs,
  };
}

/** Builds the facts of a cluster, by default of three members. */
export function factsWith(change: FactsChange = {}): Facts {
  const {
    cluster,
    ids = [1, 2, 3],
    postgres = "17.10",
    hba = ["host all all all scram-sha-256"],
    member,
    each,
    measured,
    server,
    isDoctor,
    ...rest
  } = change;
  const standby = { role: "standby", state: "streaming", upstream_id: 1, lag_bytes: 0 };
  const view = sampleOf(CLUSTER_RESPONSE, {
    has_quorum: true,
    leader_id: 1,
    service: { code: "writable", writable: true, spare_nodes: 1 },
    primary: { id: 1 },
    sync: { mode: "quorum", standbys: [2, 3], required: 1 },
    backup: { text: "Restorable to 3 s ago, tested 2 days ago", summary: "Restorable to 3 s ago", problems: [] },
    members: ids.map((id) => ({
      id,
      name: `n${id}`,
      tags: { cascade_from: null },
      postgresql_version: postgres,
      status_message: null,
      status_code: null,
      ...id === 1 ? { role: "primary", state: "running", open: true } : standby,
      ...id === 2 && member,
    })),
    ...cluster,
  });
  const own = measuredWith({ ...measured && { measured }, ...server && { server } });
  return {
    nameOf: (id) => `n${id}`,
    ...view,
    members: view.members.map((one) => ({
      ...withMeasurements(one, one.id === 1 ? own : measuredWith()),
      ...each?.[one.id],
    })),
    nowMs: FACTS_MS,
    history: [],
    candidates: 2,
    jobs: [],
    upgrade: null,
    backupJob: null,
    backupProblems: [],
    keys: { bytes: 0, quotaBytes: 100 },
    work: { isForAll: false, joining: [] },
    serviceHint: null,
    primaryLink: null,
    hasReachableSuccessor: true,
    isSecretExposed: false,
    expiringTokens: [],
    unroutable: [],
    webhookFailure: null,
    isRemoved: false,
    hasUnsavedCommits: false,
    secondSite: undefined,
    doctor: isDoctor ? { hba: hba.map((rule, at) => ({ name: `r${at}`, rule })), risks: undefined } : null,
    ...rest,
  };
}
