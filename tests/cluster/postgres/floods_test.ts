import { withPgCluster } from "../../kits/postgres/mod.ts";
import { FLOODED, surviveAllFloods } from "../../long/floods/survive.ts";

Deno.test("floods of one address, in small", (t) =>
  withPgCluster(
    FLOODED,
    (cluster) => surviveAllFloods(t, cluster, { seconds: 4, share: 0.5 }),
  ));
