import { assertEquals } from "@std/assert";
import { withPgCluster } from "../../kits/postgres/mod.ts";

Deno.test("PostgreSQL inherits the variables that pass_environment names, and no others", async () => {
  using cleanup = new DisposableStack();
  for (const name of ["SAMPLE_HOME", "SAMPLE_SECRET"]) {
    Deno.env.set(name, "value");
    cleanup.defer(() => Deno.env.delete(name));
  }
  const flags = { "postgresql-pass-environment": "SAMPLE_HOME, SAMPLE_UNSET" };

  await withPgCluster({ size: 1, flags }, async (cluster) => {
    const { primary } = await cluster.settled();
    await primary.queryLocally("create table variables (line text); copy variables from program 'env | grep SAMPLE_'");

    assertEquals((await primary.queryLocally("table variables")).rows, [["SAMPLE_HOME=value"]]);
  });
});
