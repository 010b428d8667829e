import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { type RememberedCluster, RouterStateFile } from "./state_file.ts";

function clusterOf(...apis: string[]): RememberedCluster {
  const membership = { index: 1, incarnations: [], apis, replicaApis: [] };
  return { nodes: { seeds: [], membership }, ca: { configured: "first", current: "rotated" } };
}

Deno.test("a router remembers its nodes if a new token lists former ones, but not if it lists unknown ones", async () => {
  const directory = await Deno.makeTempDir();
  const fileFor = (...apis: string[]): RouterStateFile =>
    new RouterStateFile(join(directory, "state.json"), apis.map((api) => `https://${api}`));
  try {
    const running = fileFor("a:1");
    await running.save(clusterOf("a:1", "b:1"));
    const latest = clusterOf("c:1", "d:1");
    await running.save(latest);

    assertEquals(await fileFor("a:1").read(), latest);
    const seeds = ["https://a:1", "https://b:1"];
    assertEquals(await fileFor("a:1", "b:1").read(), { ...latest, nodes: { ...latest.nodes, seeds } });
    assertEquals(await fileFor("a:1", "other:1").read(), null);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});
