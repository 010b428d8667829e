import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { type RememberedCluster, RouterStateFile } from "./state_file.ts";

function clusterOf(...apis: string[]): RememberedCluster {
  const membership = { index: 1, incarnations: [], apis, replicaApis: [] };
  return { nodes: { seeds: [], membership }, ca: { configured: "first", current: "rotated" } };
}

Deno.test("the state file survives a token rotation, but is ignored if --api names other nodes", async () => {
  const directory = await Deno.makeTempDir();
  /** The state file as opened by a router with this token and these --api addresses. */
  const fileFor = (token: string, ...apis: string[]): RouterStateFile =>
    new RouterStateFile(join(directory, "state.json"), apis.map((api) => `https://${api}`), token);
  try {
    const running = fileFor("old", "a:1");
    await running.save(clusterOf("a:1", "b:1"));
    const latest = clusterOf("c:1", "d:1");
    await running.save(latest);

    assertEquals(await fileFor("old", "a:1").read(), latest);
    assertEquals(await fileFor("new", "a:1", "b:1").read(), latest);
    assertEquals(await fileFor("new", "a:1", "other:1").read(), null);
    assertEquals(await fileFor("old", "b:1").read(), null);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});
