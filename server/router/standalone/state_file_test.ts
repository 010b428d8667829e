/**
 * A standalone router remembers the cluster's nodes in a file, since those that `--api` names may be long gone. It
 * ignores the file once the operator points it elsewhere. A token rotation also rewrites `--api`, but only to nodes
 * that the router has seen.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import { type RememberedCluster, RouterStateFile } from "./state_file.ts";

interface RouterOptions {
  readonly token: string;
  /** The addresses of `--api`. */
  readonly apis: readonly string[];
}

function clusterOf(...apis: string[]): RememberedCluster {
  const membership = { index: 1, incarnations: [], apis, replicaApis: [] };
  return { nodes: { seeds: [], membership }, ca: { configured: "first", current: "rotated" } };
}

const FIRST_START: RouterOptions = { token: "old", apis: ["db1:7401"] };
const FORMER_CLUSTER = clusterOf("db1:7401", "db2:7401");
const LATEST_CLUSTER = clusterOf("db3:7401", "db4:7401");

/** Lets a router save the former and then the latest cluster. Returns what it reads after a restart. */
function readAfterRestart(restart: RouterOptions): Promise<RememberedCluster | null> {
  return withTempDirectory(async (directory) => {
    const open = ({ token, apis }: RouterOptions): RouterStateFile =>
      new RouterStateFile(join(directory, "state.json"), apis.map((api) => `https://${api}`), token);
    const file = open(FIRST_START);
    await file.save(FORMER_CLUSTER);
    await file.save(LATEST_CLUSTER);
    return await open(restart).read();
  });
}

Deno.test("the state file gives the latest nodes to a router that restarts with the same options", async () => {
  const remembered = await readAfterRestart(FIRST_START);

  assertEquals(remembered, LATEST_CLUSTER);
});

Deno.test("the state file survives a token rotation whose --api names former members", async () => {
  const remembered = await readAfterRestart({ token: "new", apis: ["db1:7401", "db2:7401"] });

  assertEquals(remembered, LATEST_CLUSTER);
});

Deno.test("the state file is ignored if a new token comes with a node that was never a member", async () => {
  const remembered = await readAfterRestart({ token: "new", apis: ["db1:7401", "stranger:7401"] });

  assertEquals(remembered, null);
});

Deno.test("the state file is ignored if --api changes without a token rotation", async () => {
  const remembered = await readAfterRestart({ token: "old", apis: ["db2:7401"] });

  assertEquals(remembered, null);
});
