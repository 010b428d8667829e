import { withPgCluster } from "../testing/postgres/mod.ts";
import { FLOODED, surviveAllFloods } from "./floods/survive.ts";

Deno.test("floods of one address, in small", (t) =>
  withPgCluster(
    FLOODED,
    (cluster) => surviveAllFloods(t, cluster, { seconds: 4, share: 0.5 }),
  ));
