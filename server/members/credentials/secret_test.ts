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

Deno.test("readLocalSecret() generates a secret for a node that bootstraps alone, and finds it again", async () => {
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

Deno.test("the validity of the secret follows from the membership, without a further commit", async () => {
  const [first, second, third] = [generateClusterSecret(), generateClusterSecret(), generateClusterSecret()];
  const depart = (incarnation: number, cause: "removal" | "replacement" = "removal") =>
    ({ type: "depart", departure: { id: 2, incarnation, cause } }) as const;
  const rotate = (secret: string, ...unknownTo: number[]) => ({ type: "rotate", secret, unknownTo }) as const;
  const stays = { id: 2, incarnation: 20, address: "b:1", key: "" };
  const cases = [
    ["a rejected removal", [depart(stays.incarnation)], first, false],
    ["a removal", [depart(7)], null, false],
    ["a rotation before the member has left", [depart(7), rotate(second)], null, false],
    ["two rotations for one removal", [depart(7), rotate(second, 7), rotate(third, 7)], second, false],
    ["a rotation between two removals", [depart(7), depart(8), rotate(second, 7)], null, false],
    ["an unfinished replacement", [depart(7), depart(7, "replacement")], first, true],
    ["an operator's secret", [rotate("supplied"), depart(7)], "supplied", true],
  ] as const;
  for (const [name, commands, valid, isExposed] of cases) {
    const { members, node: { machine, peers } } = (await idleNode()).sql.context;
    peers.membership.learn({ index: 1, members: [stays] });
    for (const command of [rotate(first), ...commands]) applyTo(machine, CLUSTER_SECRET, command);
    const accepted = members.secret.accepted() === members.secret.stored() ? members.secret.accepted() : null;
    assertEquals([accepted, members.secret.isExposed()], [valid, isExposed], name);
  }
});
