import { assertEquals } from "@std/assert";
import { makeAuthority, withCertificates } from "../../tests/kits/certificates/mod.ts";
import { openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, failed, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import {
  HEALTHY_CLUSTER,
  NEVER_MS,
  startTestRouter,
  TEST_ROUTER_SETTINGS,
} from "../../tests/kits/server/router/router_kit.ts";
import { routedMember, routedState } from "../../tests/kits/server/router/routes_kit.ts";
import type { ClusterState, Upgrade } from "../../pg/cluster/mod.ts";
import type { Observation } from "../../pg/policy/mod.ts";
import { whyLoginsFail } from "./readiness.ts";

const WAIT_TIMEOUT_MS = 30_000;

Deno.test("a router is ready unless its logins fail, or would wait in vain", () => {
  const standby = alive(report(2));
  const cutOff = alive(report(2, { unreachablePrimary: 1 }));
  const lost = (ms: number): Observation => ({ ...unheard("silent", ms, primaryReport()), sinceCommitMs: ms });
  const crashed = (ms: number): Observation => alive(report(1, failed("postmaster_exited")), { sinceCommitMs: ms });
  const pausedUpgrade = sealingState({ upgrade: { stage: "paused" } as Upgrade });
  const cases: readonly (readonly [string, Observation, Observation, ClusterState, boolean])[] = [
    ["a healthy cluster", alive(primaryReport()), standby, openState(), true],
    ["new connections are dropped", alive(primaryReport()), cutOff, openState(), false],
    ["the primary rejects logins", alive(primaryReport({}, { loginsRefused: "no" })), standby, openState(), false],
    ["all connection slots are in use", alive(primaryReport({}, { isFull: true })), standby, openState(), true],
    ["only the primary's agent is stopped", lost(60_000), standby, openState(), true],
    ["a failover is due", lost(9000), cutOff, openState(), true],
    ["the postmaster hangs", alive(primaryReport({ isStalled: true })), cutOff, openState(), true],
    ["a major upgrade pauses", crashed(60_000), standby, pausedUpgrade, true],
    ["a failover is running", lost(11_000), standby, sealingState(), true],
    ["a failover is blocked", lost(30_000), standby, sealingState(), false],
    ["a lost primary is not replaced", lost(30_000), cutOff, openState({ paused: true }), false],
    ["a stopped primary is not replaced", crashed(30_000), standby, openState({ paused: true }), false],
  ];
  for (const [name, primary, local, state, isReady] of cases) {
    const { observations } = policyInput({ 1: primary, 2: local });
    const group = { hasLeader: true, voters: [], localId: 2 };
    assertEquals(whyLoginsFail({ state, observations, group }, WAIT_TIMEOUT_MS) === null, isReady, name);
  }
});

Deno.test("a router is not ready once its certificate or its CA has expired", () =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const valid = await authority.issue("valid");
    const expired = await authority.issue("expired", { lifeMs: -1000 });
    const cases = [
      [{ ...valid, ca: authority.ca }, true],
      [{ ...expired, ca: authority.ca }, false],
      [{ ...valid, ca: expired.cert }, false],
    ] as const;
    const { phase, grant, seen } = HEALTHY_CLUSTER;
    const settings = { ...TEST_ROUTER_SETTINGS, tls: "terminate" } as const;
    for (const [files, isReady] of cases) {
      await using router = await startTestRouter(() => settings, "", {
        electionTimeoutMs: () => NEVER_MS,
        state: () => routedState(phase, grant, [routedMember(1), routedMember(2)]),
        observations: () => seen,
        confirm: () => Promise.resolve(),
      }, files);
      assertEquals(await router.isReady(), isReady, JSON.stringify(files));
    }
  }));
