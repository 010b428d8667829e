/**
 * The shortest failover test: kills the primary of a three-node cluster under heavy write load, in each of the ways in
 * `crashes.ts`, and checks that every acknowledged row survives.
 *
 * @module
 */
import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { PRIMARY_CRASHES } from "./crashes.ts";

testOnCluster("no acknowledged row is lost when", {}, stepsUnderLoad(PRIMARY_CRASHES, "heavy"));
