import { assertEquals } from "@std/assert";
import {
  openPhase,
  reportsByMember,
  routedPrimaryReport,
  routedState,
} from "../../tests/kits/server/router/routes_kit.ts";
import { hbaVersionsOf } from "./hba_versions.ts";

Deno.test("hbaVersionsOf() leaves out a version of pg_hba.conf that the node has rejected", () => {
  const configs = [1, 2, 3].map((version) => ({
    version,
    parameters: {},
    cluster: { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 } as const,
    hba: [],
    author: "",
    comment: "",
    atMs: 0,
  }));
  const state = { ...routedState(openPhase(1), { winner: 1, epoch: 1 }), configs };
  const { report, ...seen } = routedPrimaryReport(1, 1);

  /** The versions that the router enforces for node 1, which runs version 1 and has rejected another. */
  const versionsAfterRejecting = (hbaRefusedVersion: number): unknown => {
    const observation = { ...seen, report: report && { ...report, hbaVersion: 1, hbaRefusedVersion } };
    return hbaVersionsOf(state, reportsByMember([1, observation]))[1];
  };

  assertEquals(versionsAfterRejecting(3), [1]);
  assertEquals(versionsAfterRejecting(2), [1, 3]);
});
