/**
 * The shortest failover test: kills the primary of a three-node cluster under heavy write load, first only its
 * postmaster and then its whole node, and checks that every acknowledged row survives.
 *
 * @module
 */
import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { PRIMARY_CRASHES } from "./crashes.ts";

testOnCluster("no acknowledged row is lost when", {}, stepsUnderLoad(PRIMARY_CRASHES, "heavy"));
