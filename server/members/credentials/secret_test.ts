import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { applyTo, idleNode } from "../../../tests/kits/server/node_kit.ts";
import { loadConfiguration } from "../../platform/config/load.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { generateClusterSecret, readLocalSecret } from "./secret.ts";
import { CLUSTER_SECRET } from "./secret_state.ts";

async function configFor(directory: string): Promise<NodeConfig> {
  const loaded = await loadConfiguration({
    args: [
      "--node-id=1",
      `--node-data-dir=${directory}`,
      "--cluster-members=1@127.0.0.1:7400",
      "--cluster-secret-file=",
    ],
    env: {},
    readFile: () => Promise.resolve(null),
  });
  if (!loaded.ok) throw new Error("The configuration is wrong");
  return loaded.config;
}

Deno.test("readLocalSecret() generates a private secret file for a single node, and reuses it", async () => {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-secret-" });
  try {
    const config = await configFor(directory);

    const secret = await readLocalSecret(config);
    assertMatch(secret, /^pgraft_secret_[0-9a-f]{64}$/);
    const { mode } = await Deno.stat(join(directory, "secret"));
    assertEquals((mode ?? 0) & 0o777, 0o600);

    assertEquals(await readLocalSecret(config), secret);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

Deno.test("the cluster secret is not accepted after a member's removal until it has been rotated", async () => {
  const [first, second, third] = [generateClusterSecret(), generateClusterSecret(), generateClusterSecret()];
  /** The command that announces the departure of node 2 with this data directory. */
  const depart = (incarnation: number, cause: "removal" | "replacement" = "removal") =>
    ({ type: "depart", departure: { id: 2, incarnation, cause } }) as const;
  /** The command that sets a new secret, which the departed incarnations `unknownTo` never saw. */
  const rotate = (secret: string, ...unknownTo: number[]) => ({ type: "rotate", secret, unknownTo }) as const;
  // Only this incarnation is still in the Raft membership.
  const currentMember = { id: 2, incarnation: 20, address: "b:1", key: "" };

  // Each row has the commands after the first secret was set, the secret that is accepted then, and whether a former
  // member knows it.
  const cases = [
    ["a rejected removal", [depart(currentMember.incarnation)], first, false],
    ["a removal", [depart(7)], null, false],
    ["a rotation before the member has left", [depart(7), rotate(second)], null, false],
    ["two rotations for one removal", [depart(7), rotate(second, 7), rotate(third, 7)], second, false],
    ["a rotation between two removals", [depart(7), depart(8), rotate(second, 7)], null, false],
    ["an unfinished replacement", [depart(7), depart(7, "replacement")], first, true],
    ["an operator's secret", [rotate("supplied"), depart(7)], "supplied", true],
  ] as const;
  for (const [name, commands, expectedSecret, isExposed] of cases) {
    const { members, node: { machine, peers } } = (await idleNode()).sql.context;
    peers.membership.learn({ index: 1, members: [currentMember] });
    for (const command of [rotate(first), ...commands]) applyTo(machine, CLUSTER_SECRET, command);

    // The accepted secret counts only if it is also the stored one.
    const accepted = members.secret.accepted() === members.secret.stored() ? members.secret.accepted() : null;
    assertEquals([accepted, members.secret.isExposed()], [expectedSecret, isExposed], name);
  }
});
