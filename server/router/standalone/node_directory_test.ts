import { assertEquals } from "@std/assert";
import { NodeDirectory } from "./node_directory.ts";

Deno.test("read replicas do not count towards a quorum of nodes", () => {
  const apis = ["a:1", "b:1", "c:1", "d:1", "e:1"];
  const membership = { index: 1, incarnations: [1, 2, 3, 4, 5], apis, replicaApis: ["d:1", "e:1"] };
  const directory = new NodeDirectory({ seeds: [], membership }, () => undefined);
  const isMajority = (...hosts: string[]) => directory.isMajority(hosts.map((host) => `https://${host}:1`));

  assertEquals(isMajority("a", "b"), true);
  assertEquals(isMajority("a", "d", "e"), false);
});
