// Tests the versions of the cluster's configuration. `configureCommand(version, value)` sets work_mem on top of a
// version.
//
// `applyRefused()` asserts that a command is refused, and `assertWording()` compares the reason with a snapshot.

import { assertEquals } from "@std/assert";
import {
  bootstrapCommand,
  bootstrappedState,
  configureCommand,
  registeredState,
} from "../../../tests/kits/pg/cluster/command_kit.ts";
import { applyAccepted, applyRefused } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { MAX_CONFIGS } from "../config.ts";
import { EMPTY_STATE, newestConfig } from "../state.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("a configuration change applies only to the version that it is based on", async (t) => {
  await assertWording(t, applyRefused(EMPTY_STATE, configureCommand(0, "1MB")));

  const bootstrapped = bootstrappedState();
  assertEquals(newestConfig(bootstrapped)?.version, 1);

  const changed = applyAccepted(bootstrapped, configureCommand(1, "2MB"));
  assertEquals(newestConfig(changed), {
    version: 2,
    parameters: { work_mem: "2MB" },
    cluster: { synchronousMode: "quorum", maximumLagBytes: 1000, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 },
    hba: [],
    author: "ann",
    comment: "",
    tuned: [],
    atMs: 1,
  });
  await assertWording(t, applyRefused(changed, configureCommand(1, "3MB")));
});

Deno.test("a configuration version puts its cluster settings in effect", () => {
  const bootstrap = {
    ...bootstrapCommand(1, 1),
    cluster: { maximumLagBytes: 500, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 },
  } as const;
  const appointed = { type: "appoint", bootstrapNode: 1, after: 0 } as const;
  const bootstrapped = applyAccepted(registeredState(), appointed, bootstrap);

  assertEquals(newestConfig(bootstrapped)?.cluster, {
    synchronousMode: "quorum",
    maximumLagBytes: 500,
    failoverTimeoutMs: 5000,
    kvQuotaBytes: 1 << 26,
  });

  const cluster = {
    synchronousMode: "off",
    maximumLagBytes: 900,
    failoverTimeoutMs: 5000,
    kvQuotaBytes: 1 << 26,
  } as const;
  const changed = applyAccepted(bootstrapped, {
    type: "configure",
    after: 1,
    parameters: {},
    cluster,
    hba: [],
    author: "ann",
    comment: "",
    atMs: 1,
  });

  assertEquals(changed.mode, "off");
  assertEquals(newestConfig(changed)?.cluster, cluster);
});

Deno.test("the oldest configuration version is dropped at the limit", () => {
  let state = bootstrappedState();
  for (let after = 1; after <= MAX_CONFIGS; after += 1) {
    state = applyAccepted(state, configureCommand(after, `${after}MB`));
  }

  assertEquals(state.configs.length, MAX_CONFIGS);
  assertEquals(state.configs[0]?.version, 2);
});
