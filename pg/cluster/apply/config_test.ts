// Tests the numbered versions of the cluster's configuration, which Raft commands change. The bootstrap of the database
// creates version 1.
//
// `applyAccepted()` applies commands and returns the new state. `applyRefused()` asserts that a command is refused
// without changing the state, and returns the reason.

import { assertEquals, assertStringIncludes } from "@std/assert";
import {
  bootstrapCommand,
  bootstrappedState,
  configureCommand,
  registeredState,
} from "../../../tests/kits/pg/cluster/command_kit.ts";
import { applyAccepted, applyRefused } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import type { ClusterCommand } from "../commands.ts";
import { MAX_CONFIGS } from "../config.ts";
import { EMPTY_STATE, newestConfig } from "../state.ts";

const assertWording = wordingOf(import.meta.url);

/** Asserts that the reason for a refusal contains `part`, and that its whole text matches the snapshot. */
async function assertReason(t: Deno.TestContext, reason: string, part: string): Promise<void> {
  assertStringIncludes(reason, part);
  await assertWording(t, reason);
}

const OTHER_SETTINGS = { failoverTimeoutMs: 5000, kvQuotaBytes: 64 * 1024 ** 2 };

/**
 * The user "ann" sets work_mem on top of the version `basedOn`, which is also the time of the change. The cluster
 * settings are the mode "quorum", a maximum lag of 1000 bytes, and `OTHER_SETTINGS`.
 */
function setWorkMem(value: string, { basedOn }: { basedOn: number }): ClusterCommand {
  return configureCommand(basedOn, value);
}

Deno.test("a configuration change is refused before the bootstrap", async (t) => {
  const reason = applyRefused(EMPTY_STATE, setWorkMem("1MB", { basedOn: 0 }));

  await assertReason(t, reason, "not initialized yet");
});

Deno.test("the bootstrap stores its cluster settings as version 1", () => {
  // Node 1 is appointed to create the database. The nodes have registered with the synchronous mode "quorum".
  const appoint = { type: "appoint", bootstrapNode: 1, after: 0 } as const;
  const cluster = { maximumLagBytes: 500, ...OTHER_SETTINGS };

  const state = applyAccepted(registeredState(), appoint, {
    ...bootstrapCommand(appoint.bootstrapNode, appoint.after + 1),
    cluster,
  });

  assertEquals(newestConfig(state)?.version, 1);
  assertEquals(newestConfig(state)?.cluster, { synchronousMode: "quorum", ...cluster });
});

Deno.test("a configuration change creates the next version", () => {
  const state = applyAccepted(bootstrappedState(), setWorkMem("2MB", { basedOn: 1 }));

  assertEquals(newestConfig(state), {
    version: 2,
    parameters: { work_mem: "2MB" },
    cluster: { synchronousMode: "quorum", maximumLagBytes: 1000, ...OTHER_SETTINGS },
    hba: [],
    author: "ann",
    comment: "",
    tuned: [], // The parameters that automatic tuning has set.
    atMs: 1,
  });
});

Deno.test("a configuration change is refused if it is based on an outdated version", async (t) => {
  const atVersion2 = applyAccepted(bootstrappedState(), setWorkMem("2MB", { basedOn: 1 }));

  const reason = applyRefused(atVersion2, setWorkMem("3MB", { basedOn: 1 }));

  await assertReason(t, reason, "now at version 2, expected 1");
});

Deno.test("a configuration change puts its cluster settings in effect", () => {
  const cluster = { synchronousMode: "off", maximumLagBytes: 900, ...OTHER_SETTINGS } as const;
  const change = {
    type: "configure",
    after: 1,
    parameters: {},
    cluster,
    hba: [],
    author: "ann",
    comment: "",
    atMs: 1,
  } as const;

  const state = applyAccepted(bootstrappedState(), change);

  assertEquals(state.mode, "off");
  assertEquals(newestConfig(state)?.cluster, cluster);
});

Deno.test("the oldest configuration version is dropped at the limit", () => {
  // With version 1, these changes make one version too many.
  let state = bootstrappedState();

  for (let version = 1; version <= MAX_CONFIGS; version += 1) {
    state = applyAccepted(state, setWorkMem(`${version}MB`, { basedOn: version }));
  }

  assertEquals(state.configs.length, MAX_CONFIGS);
  assertEquals(state.configs[0]?.version, 2);
});
