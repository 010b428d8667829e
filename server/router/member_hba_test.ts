import { assertEquals } from "@std/assert";
import {
  openPhase,
  reportsByMember,
  routedPrimaryReport,
  routedState,
} from "../../tests/kits/server/router/routes_kit.ts";
import { hbaVersionsOf } from "./hba_versions.ts";

Deno.test("hbaVersionsOf() does not demand rules that the member has refused", () => {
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
  const demanded = (hbaRefusedVersion: number): unknown =>
    hbaVersionsOf(
      state,
      reportsByMember([1, { ...seen, report: report && { ...report, hbaVersion: 1, hbaRefusedVersion } }]),
    )[1];
  assertEquals(demanded(3), [1]);
  assertEquals(demanded(2), [1, 3]);
});
