import { withPgCluster } from "../../kits/postgres/mod.ts";
import { FLOODED, surviveAllFloods } from "./survive.ts";

Deno.test("floods of one address, ten seconds each", (t) =>
  withPgCluster(FLOODED, (cluster) => surviveAllFloods(t, cluster, { seconds: 10, share: 1 })));
