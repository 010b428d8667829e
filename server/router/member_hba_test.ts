// Servers load a new version of pg_hba.conf at different moments. So a router enforces both the version that a server
// runs and the newest one, which it may load at any time.
import { assertEquals } from "@std/assert";
import {
  openPhase,
  reportsByMember,
  routedPrimaryReport,
  routedState,
} from "../../tests/kits/server/router/routes_kit.ts";
import { hbaVersionsOf } from "./hba_versions.ts";

const NODE_ID = 1;
const EPOCH = 1;

const NEWEST = 3;

/** The versions of the cluster's configuration. Their content does not matter. */
const CONFIGS = [1, 2, NEWEST].map((version) => ({
  version,
  parameters: {},
  cluster: { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 } as const,
  hba: [],
  author: "",
  comment: "",
  atMs: 0,
}));

/** The versions that the router enforces for a server that runs one version, and has rejected another. */
function enforcedVersions({ running, rejected }: { running: number; rejected: number }): unknown {
  // The node is the primary: the winner of the current epoch, or term of office.
  const state = { ...routedState(openPhase(EPOCH), { winner: NODE_ID, epoch: EPOCH }), configs: CONFIGS };
  const observation = routedPrimaryReport(NODE_ID, EPOCH);
  const report = observation.report && { ...observation.report, hbaVersion: running, hbaRefusedVersion: rejected };
  return hbaVersionsOf(state, reportsByMember([NODE_ID, { ...observation, report }]))[NODE_ID];
}

Deno.test("hbaVersionsOf() leaves out the newest version if the server has rejected it", () => {
  assertEquals(enforcedVersions({ running: 1, rejected: NEWEST }), [1]);
});

Deno.test("hbaVersionsOf() includes the newest version if the server has rejected only an older one", () => {
  assertEquals(enforcedVersions({ running: 1, rejected: 2 }), [1, NEWEST]);
});
