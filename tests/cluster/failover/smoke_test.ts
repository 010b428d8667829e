import { stepsUnderLoad, testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { PRIMARY_CRASHES } from "./crashes.ts";

testOnCluster("no acknowledged row is lost when", {}, stepsUnderLoad(PRIMARY_CRASHES, "heavy"));
