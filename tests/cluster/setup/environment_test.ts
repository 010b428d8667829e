import { assertEquals } from "@std/assert";
import { withPgCluster } from "../../kits/postgres/mod.ts";

/** Sets environment variables until it is disposed of. The nodes of a test cluster inherit them. */
function setVariables(variables: Record<string, string>): Disposable {
  for (const [name, value] of Object.entries(variables)) Deno.env.set(name, value);
  return { [Symbol.dispose]: () => Object.keys(variables).forEach((name) => Deno.env.delete(name)) };
}

Deno.test("PostgreSQL inherits only the variables that pass_environment names", async () => {
  using _variables = setVariables({ SAMPLE_HOME: "value", SAMPLE_SECRET: "value" });
  const flags = { "postgresql-pass-environment": "SAMPLE_HOME, SAMPLE_UNSET" };

  await withPgCluster({ size: 1, flags }, async (cluster) => {
    const { primary } = await cluster.settled();

    // The program runs in the server's environment.
    await primary.queryLocally("create table variables (line text); copy variables from program 'env | grep SAMPLE_'");
    const { rows } = await primary.queryLocally("table variables");

    // SAMPLE_SECRET is set but not named, and SAMPLE_UNSET is named but not set.
    assertEquals(rows, [["SAMPLE_HOME=value"]]);
  });
});
