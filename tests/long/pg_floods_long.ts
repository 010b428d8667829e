import { withPgCluster } from "../../testing/postgres/mod.ts";
import { FLOODED, surviveAllFloods } from "../floods/survive.ts";

Deno.test("floods of one address, ten seconds each", (t) =>
  withPgCluster(
    FLOODED,
    (cluster) => surviveAllFloods(t, cluster, { seconds: 10, share: 1 }),
  ));
