/**
 * Incidents that users of other systems have reported, and the outcome that pgraft must achieve in each. An entry
 * reproduces the cause that its source describes, often with other durations and sizes. Each file has its counterpart
 * in `../replays`.
 *
 * @module
 */
import type { Incident } from "../incident.ts";
import { BACKUPS_INCIDENTS } from "./backups.ts";
import { CLIENTS_INCIDENTS } from "./clients.ts";
import { CLOCKS_INCIDENTS } from "./clocks.ts";
import { DISKS_INCIDENTS } from "./disks.ts";
import { DNS_INCIDENTS } from "./dns.ts";
import { EXTENSIONS_INCIDENTS } from "./extensions.ts";
import { HOSTS_INCIDENTS } from "./hosts.ts";
import { KUBERNETES_INCIDENTS } from "./kubernetes.ts";
import { LOGICAL_INCIDENTS } from "./logical.ts";
import { MEMORY_INCIDENTS } from "./memory.ts";
import { NETWORK_INCIDENTS } from "./network.ts";
import { OPERATORS_INCIDENTS } from "./operators.ts";
import { REPLICATION_INCIDENTS } from "./replication.ts";
import { UPGRADES_INCIDENTS } from "./upgrades.ts";

export const ALL_INCIDENTS: readonly Incident[] = [
  ...HOSTS_INCIDENTS,
  ...DISKS_INCIDENTS,
  ...NETWORK_INCIDENTS,
  ...DNS_INCIDENTS,
  ...CLOCKS_INCIDENTS,
  ...MEMORY_INCIDENTS,
  ...REPLICATION_INCIDENTS,
  ...LOGICAL_INCIDENTS,
  ...EXTENSIONS_INCIDENTS,
  ...CLIENTS_INCIDENTS,
  ...BACKUPS_INCIDENTS,
  ...UPGRADES_INCIDENTS,
  ...KUBERNETES_INCIDENTS,
  ...OPERATORS_INCIDENTS,
];
