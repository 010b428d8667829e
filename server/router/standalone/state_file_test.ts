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

/** A cluster whose nodes have these API addresses. The other fields are arbitrary. */
function clusterOf(...apis: string[]): RememberedCluster {
  const membership = { index: 1, incarnations: [], apis, replicaApis: [] };
  return { nodes: { seeds: [], membership }, ca: { configured: "first", current: "rotated" } };
}

/**
 * Lets a router with the options `first` save each of `saved` in turn. Returns what it reads after a restart with the
 * options `restart`.
 */
function readAfterRestart(
  { first, saved, restart }: { first: RouterOptions; saved: readonly RememberedCluster[]; restart: RouterOptions },
): Promise<RememberedCluster | null> {
  return withTempDirectory(async (directory) => {
    const open = ({ token, apis }: RouterOptions): RouterStateFile =>
      new RouterStateFile(join(directory, "state.json"), apis.map((api) => `https://${api}`), token);
    const file = open(first);
    for (const cluster of saved) await file.save(cluster);
    return await open(restart).read();
  });
}

Deno.test("the state file gives the latest nodes to a router that restarts with the same options", async () => {
  const remembered = await readAfterRestart({
    first: { token: "old", apis: ["db1:7401"] },
    saved: [clusterOf("db1:7401", "db2:7401"), clusterOf("db3:7401", "db4:7401")],
    restart: { token: "old", apis: ["db1:7401"] },
  });

  assertEquals(remembered, clusterOf("db3:7401", "db4:7401"));
});

Deno.test("the state file survives a token rotation whose --api names former members", async () => {
  const remembered = await readAfterRestart({
    first: { token: "old", apis: ["db1:7401"] },
    saved: [clusterOf("db1:7401", "db2:7401"), clusterOf("db3:7401", "db4:7401")],
    restart: { token: "new", apis: ["db1:7401", "db2:7401"] },
  });

  assertEquals(remembered, clusterOf("db3:7401", "db4:7401"));
});

Deno.test("the state file is ignored if a new token comes with a node that was never a member", async () => {
  const remembered = await readAfterRestart({
    first: { token: "old", apis: ["db1:7401"] },
    saved: [clusterOf("db1:7401", "db2:7401"), clusterOf("db3:7401", "db4:7401")],
    restart: { token: "new", apis: ["db1:7401", "stranger:7401"] },
  });

  assertEquals(remembered, null);
});

Deno.test("the state file is ignored if --api changes without a token rotation", async () => {
  const remembered = await readAfterRestart({
    first: { token: "old", apis: ["db1:7401"] },
    saved: [clusterOf("db1:7401", "db2:7401"), clusterOf("db3:7401", "db4:7401")],
    restart: { token: "old", apis: ["db2:7401"] },
  });

  assertEquals(remembered, null);
});
