/**
 * The rules that determine whether a cluster is healthy. Every node evaluates them continuously. Each file covers one
 * subject and lists its rules at the top; limit.ts is a short example.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/ha, server/health, server/health/measure, server/health/rules, server/operations,
 * server/router/self_test, server/status.
 *
 * @module
 */
import type { Rule } from "../rule.ts";
import { ACCESS_RULES } from "./access.ts";
import { AVAILABILITY_RULES } from "./availability.ts";
import { BACKUP_RULES } from "./backup.ts";
import { CLIENT_RULES } from "./client.ts";
import { DATABASE_RULES } from "./database.ts";
import { DISK_RULES } from "./disk.ts";
import { FAILOVER_RULES } from "./failover.ts";
import { JOB_RULES } from "./job.ts";
import { LIMIT_RULES } from "./limit.ts";
import { NODE_SETUP_RULES } from "./node_setup.ts";
import { NODE_STATE_RULES } from "./node_state.ts";
import { READER_RULES } from "./readers.ts";
import { ROUTER_RULES } from "./router.ts";
import { SETTING_RULES } from "./setting.ts";
import { SLOT_RULES } from "./slot.ts";
import { STANDALONE_ROUTER_RULES } from "./standalone_router.ts";
import { UPGRADE_RULES } from "./upgrade.ts";

/** The order matters: findings of equal severity are listed in the order of their rules. */
export const STATUS_RULES: readonly Rule[] = [
  ...AVAILABILITY_RULES,
  ...DISK_RULES,
  ...DATABASE_RULES,
  ...LIMIT_RULES,
  ...SLOT_RULES,
  ...ACCESS_RULES,
  ...NODE_STATE_RULES,
  ...NODE_SETUP_RULES,
  ...ROUTER_RULES,
  ...CLIENT_RULES,
  ...READER_RULES,
  ...STANDALONE_ROUTER_RULES,
  ...BACKUP_RULES,
  ...FAILOVER_RULES,
  ...JOB_RULES,
  ...UPGRADE_RULES,
  ...SETTING_RULES,
];
