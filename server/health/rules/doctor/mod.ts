/**
 * The rules that only `pgraft ctl health doctor` evaluates: advice about the setup, and checks whose input is expensive
 * to collect. They do not affect the cluster's health. setup.ts is a short example.
 *
 * May import: base, pg, server/health/measure, server/health/rules, server/postgres, server/router.
 *
 * @module
 */
import type { Rule } from "../rule.ts";
import { FAILOVER_RISK_RULES } from "./failover_risk.ts";
import { HBA_RULES } from "./hba.ts";
import { HOST_RULES } from "./host.ts";
import { SETUP_RULES } from "./setup.ts";
import { TOPOLOGY_RULES } from "./topology.ts";
import { VERSION_RULES } from "./versions.ts";

/** The order matters: findings of equal severity are listed in the order of their rules. */
export const DOCTOR_RULES: readonly Rule[] = [
  ...TOPOLOGY_RULES,
  ...VERSION_RULES,
  ...HOST_RULES,
  ...HBA_RULES,
  ...SETUP_RULES,
  ...FAILOVER_RISK_RULES,
];
