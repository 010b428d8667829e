/**
 * What operators are told about asynchronous replication (`synchronous_mode = off`).
 *
 * @module
 */

export const ASYNCHRONOUS_SUMMARY = "Replication is asynchronous: no automatic failover if the primary's host is lost";

export const ASYNCHRONOUS_DETAIL =
  "With synchronous_mode off, switchover and recovery from a PostgreSQL crash work as usual, " +
  "but there is no automatic failover from a lost host. Power it off so that it cannot keep accepting writes, " +
  "then run pgraft ctl failover --allow-data-loss. This may lose acknowledged commits, " +
  "up to maximum_lag_on_failover unless you add --ignore-lag. " +
  "For automatic failover that may lose the latest commits, " +
  "use quorum mode and set synchronous_commit = local for the application's role";
