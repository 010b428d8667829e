/**
 * Floods a three-node cluster from one address, with each kind of traffic in floods.ts. Each kind is a step. To survive
 * means that there is no failover, that no write of a connected client fails, and that a switchover works meanwhile.
 *
 * @module
 */
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { FLOODED, surviveAllFloods } from "./survive.ts";

/** `share` scales a flood's rate and concurrency, and 1 is full intensity. */
const FULL_INTENSITY_FOR_TEN_SECONDS = { seconds: 10, share: 1 };

Deno.test("the cluster survives each kind of flood from one address for ten seconds", async (t) => {
  // The options `FLOODED` add the pg_hba rules that admit the flooding clients.
  await withPgCluster(FLOODED, (cluster) => surviveAllFloods(t, cluster, FULL_INTENSITY_FOR_TEN_SECONDS));
});
