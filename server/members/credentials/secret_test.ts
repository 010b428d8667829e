// Tests the cluster secret, with which nodes authenticate. A member that is removed still knows it, so a generated
// secret is no longer accepted until it has been rotated. A secret is "exposed" if it is accepted although a former
// member knows it. An incarnation identifies one data directory of a node.

import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { configFrom } from "../../../tests/kits/server/config/config_kit.ts";
import { applyTo, idleNode } from "../../../tests/kits/server/node_kit.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { generateClusterSecret, readLocalSecret } from "./secret.ts";
import { CLUSTER_SECRET } from "./secret_state.ts";

/** Runs a test with the configuration of a single node that has no secret_file and an empty data directory. */
async function withSingleNode(run: (config: NodeConfig) => Promise<void>): Promise<void> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-secret-" });
  const args = ["--node-id=1", "--cluster-members=1@127.0.0.1:7400", "--cluster-secret-file="];
  try {
    await run(await configFrom({ args: [...args, `--node-data-dir=${directory}`] }));
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

Deno.test("readLocalSecret() generates a private secret file for a single node", () =>
  withSingleNode(async (config) => {
    const secret = await readLocalSecret(config);

    assertMatch(secret, /^pgraft_secret_[0-9a-f]{64}$/);
    const { mode } = await Deno.stat(join(config.node.dataDir, "secret"));
    assertEquals((mode ?? 0) & 0o777, 0o600);
  }));

Deno.test("readLocalSecret() reuses the secret that it has generated", () =>
  withSingleNode(async (config) => {
    const first = await readLocalSecret(config);
    const second = await readLocalSecret(config);

    assertEquals(second, first);
  }));

type SecretCommand = Parameters<typeof CLUSTER_SECRET.commands.encode>[0];

const FIRST_SECRET = generateClusterSecret();
const SECOND_SECRET = generateClusterSecret();

// Incarnations of node 2. Only the current one is in the Raft membership.
const CURRENT = 20;
const FORMER = 7;
const OTHER_FORMER = 8;

/** The command that announces that an incarnation of node 2 is about to leave. */
function depart(incarnation: number, cause: "removal" | "replacement" = "removal"): SecretCommand {
  return { type: "depart", departure: { id: 2, incarnation, cause } };
}

/** The command that sets a new secret. The incarnations `unknownTo` had already left, so they never saw it. */
function rotate(secret: string, { unknownTo = [] }: { unknownTo?: number[] } = {}): SecretCommand {
  return { type: "rotate", secret, unknownTo };
}

/**
 * A node's view of the secret after the cluster has set `FIRST_SECRET`, and then applied the commands. `stored` is the
 * latest secret. `accepted` is what credentials are checked against: the same, or else a value that nobody knows.
 */
async function secretAfter(
  ...commands: SecretCommand[]
): Promise<{ stored: string; accepted: string; isExposed: boolean }> {
  const { members, node: { machine, peers } } = (await idleNode()).sql.context;
  peers.membership.learn({ index: 1, members: [{ id: 2, incarnation: CURRENT, address: "b:1", key: "" }] });
  for (const command of [rotate(FIRST_SECRET), ...commands]) applyTo(machine, CLUSTER_SECRET, command);
  return {
    stored: members.secret.stored(),
    accepted: members.secret.accepted(),
    isExposed: members.secret.isExposed(),
  };
}

Deno.test("the secret stays accepted if an announced removal does not happen", async () => {
  // The current incarnation is still a member.
  const secret = await secretAfter(depart(CURRENT));

  assertEquals(secret, { stored: FIRST_SECRET, accepted: FIRST_SECRET, isExposed: false });
});

Deno.test("the secret is not accepted after a removal", async () => {
  const secret = await secretAfter(depart(FORMER));

  assertNotEquals(secret.accepted, secret.stored);
  assertEquals(secret.isExposed, false);
});

Deno.test("a secret that was rotated before the member had left is not accepted", async () => {
  const secret = await secretAfter(depart(FORMER), rotate(SECOND_SECRET, { unknownTo: [] }));

  assertNotEquals(secret.accepted, secret.stored);
  assertEquals(secret.isExposed, false);
});

Deno.test("a secret that was rotated for only one of two removals is not accepted", async () => {
  const rotation = rotate(SECOND_SECRET, { unknownTo: [FORMER] });

  const secret = await secretAfter(depart(FORMER), depart(OTHER_FORMER), rotation);

  assertNotEquals(secret.accepted, secret.stored);
  assertEquals(secret.isExposed, false);
});

Deno.test("the first of two rotations for one removal sets the secret", async () => {
  const secret = await secretAfter(
    depart(FORMER),
    rotate(SECOND_SECRET, { unknownTo: [FORMER] }),
    rotate(generateClusterSecret(), { unknownTo: [FORMER] }),
  );

  assertEquals(secret, { stored: SECOND_SECRET, accepted: SECOND_SECRET, isExposed: false });
});

Deno.test("the secret is exposed while a replacement is unfinished", async () => {
  // The later announcement overrides the earlier. The successor needs the secret until it has joined.
  const secret = await secretAfter(depart(FORMER), depart(FORMER, "replacement"));

  assertEquals(secret, { stored: FIRST_SECRET, accepted: FIRST_SECRET, isExposed: true });
});

Deno.test("a secret that an operator has supplied is exposed after a removal", async () => {
  // A secret without the prefix "pgraft_secret_" is the operator's, and stays valid until the operator rotates it.
  const secret = await secretAfter(rotate("supplied"), depart(FORMER));

  assertEquals(secret, { stored: "supplied", accepted: "supplied", isExposed: true });
});
