/**
 * Runs a standalone router for measurements. The first argument is the port of the server to treat as the primary.
 * Prints the router's port and runs until killed.
 *
 * @module
 */
import { type ClusterState, EMPTY_STATE, NO_TAGS } from "../../../pg/cluster/mod.ts";
import type { Observations } from "../../../pg/policy/mod.ts";
import { print } from "../../kits/base/print.ts";
import { startTestRouter } from "../../kits/server/router/router_kit.ts";

const HOST = "127.0.0.1";
const WINNER = { id: 1, incarnation: 1 };

function stateOf(port: number): ClusterState {
  return {
    ...EMPTY_STATE,
    phase: { kind: "open", epoch: 1, switchover: null },
    members: new Map([[1, {
      id: 1,
      host: HOST,
      port,
      version: "15",
      tags: NO_TAGS,
      incarnation: 1,
      counted: true,
      leaving: false,
      excluded: false,
      verifier: "",
      away: false,
      maintenance: false,
      task: null,
    }]]),
    grants: [{ epoch: 1, winner: WINNER, timeline: 2, parent: 0, startLsn: 0, promoted: true, proof: "standbys" }],
  };
}

const SEEN: Observations = new Map([[1, {
  agent: "alive",
  silentMs: 0,
  absentMs: 0,
  sinceCommitMs: 0,
  report: {
    id: 1,
    boot: "",
    sequence: 1,
    pledge: 1,
    incarnation: 1,
    state: "running",
    role: "primary",
    sealed: 0,
    position: null,
    timeline: 2,
    replayLsn: 0,
    primary: {
      epoch: 1,
      flushLsn: 0,
      standbys: [],
      absent: [],
      open: true,
      hasCheckpoint: true,
      switchover: 0,
      syncWaiters: 0,
      confirmedLsn: 0,
      probeLsn: 0,
      admitted: [],
    },
    following: null,
    needsClone: false,
    readyForSwitchover: 0,
    trouble: null,
    config: { version: 0, pendingRestart: [], fault: null },
  },
}]]);

if (import.meta.main) {
  const state = stateOf(Number(Deno.args[0]));
  const settings = { readOnly: null, threads: 0, maxConnections: 9000, maxWaiting: 1000, maxLogins: 0 };
  const router = await startTestRouter(settings, "host all all all trust", {
    electionTimeoutMs: 1000,
    state: () => state,
    observations: () => SEEN,
    confirm: () => Promise.resolve(),
    syncWaiters: () => Promise.resolve([]),
  });
  print(`${router.ports.read_write}`);
}
