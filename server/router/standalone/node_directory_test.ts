/**
 * A standalone router, one on an application's host, keeps a directory of the cluster's nodes. `isMajority()` says
 * whether the nodes at some URLs are a majority of the database nodes.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { NodeDirectory } from "./node_directory.ts";

/** Three database nodes and two read replicas, by the addresses of their API. */
function createDirectory(): NodeDirectory {
  const replicaApis = ["replica1:7401", "replica2:7401"];
  const apis = ["db1:7401", "db2:7401", "db3:7401", ...replicaApis];
  // An incarnation identifies a node, whatever its address.
  const membership = { index: 1, incarnations: [1, 2, 3, 4, 5], apis, replicaApis };
  return new NodeDirectory({ seeds: [], membership }, () => undefined);
}

Deno.test("NodeDirectory.isMajority() accepts two of three database nodes, without any read replica", () => {
  const directory = createDirectory();

  const isMajority = directory.isMajority(["https://db1:7401", "https://db2:7401"]);

  assertEquals(isMajority, true);
});

Deno.test("NodeDirectory.isMajority() does not count read replicas", () => {
  const directory = createDirectory();

  const isMajority = directory.isMajority(["https://db1:7401", "https://replica1:7401", "https://replica2:7401"]);

  assertEquals(isMajority, false);
});
