import { assertEquals } from "@std/assert";
import {
  applyAccepted,
  applyRefused,
  copy,
  grantAt,
  grantedState,
  openState,
  sealingState,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import { STOPPED } from "../../tests/kits/pg/policy/plan_kit.ts";
import { testView } from "../../tests/kits/pg/policy/policy_kit.ts";
import { copyOf, type UpgradedCommand } from "../cluster/mod.ts";
import { plan } from "./plan.ts";

const origin = { systemId: "7000", epoch: 1, stoppedAtMs: 1, upgradedAtMs: 2 };
const COMMAND: UpgradedCommand = { type: "upgraded", primary: copy(1), origin, systemId: "8000" };
const UPGRADED = testView(1, {
  server: STOPPED,
  saved: { founding: 1, pledge: 1 },
  data: { kind: "present", systemId: "8000", timeline: 1, shutdownLsn: 900, origin },
});

Deno.test("upgraded data starts only after the cluster has accepted it", () => {
  const paused = openState({ paused: true });
  assertEquals(plan(paused, UPGRADED), { kind: "propose", command: COMMAND });
  const state = applyAccepted(paused, COMMAND);
  assertEquals(plan(state, UPGRADED).kind, "start");
  assertEquals(state.paused, false);
  applyRefused(state, COMMAND);
});

Deno.test("after an upgrade no old copy counts, and commits still need a standby", () => {
  const state = applyAccepted(openState(), COMMAND);
  assertEquals([1, 2, 3].map((id) => copyOf(state, id)), [copy(1), null, null]);
  assertEquals(state.rules.map(({ standbys, required }) => [standbys, required]), [[[], 1]]);
});

Deno.test("upgraded data is refused and left alone once its epoch has ended", () => {
  const primaryAgain = openState({
    phase: { kind: "open", epoch: 2, handover: null },
    grants: [grantAt(1), grantAt(2)],
  });
  const view = { ...UPGRADED, saved: { ...UPGRADED.saved, pledge: 2 } };
  for (const state of [sealingState(), grantedState(), primaryAgain]) {
    applyRefused(state, COMMAND);
    assertEquals(plan(state, view).kind, "idle");
  }
  applyRefused(openState(), { ...COMMAND, primary: copy(2) });
});

Deno.test("a standby of the old version stops and keeps its data", () => {
  const state = applyAccepted(openState(), COMMAND);
  const view = testView(2, { saved: { founding: 1 } });
  assertEquals(plan(state, view).kind, "stop");
  assertEquals(plan(state, { ...view, server: STOPPED }).kind, "idle");
});
