import { withPgCluster } from "../../kits/postgres/mod.ts";
import { FLOODED, surviveAllFloods } from "./survive.ts";

// Each flood in survive.ts is a step of this test.
Deno.test("the cluster survives each kind of flood from one address for ten seconds", (t) =>
  withPgCluster(FLOODED, (cluster) => surviveAllFloods(t, cluster, { seconds: 10, share: 1 })));
