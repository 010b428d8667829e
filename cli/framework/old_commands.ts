/**
 * The former names of commands. They no longer run, but the error gives the current name.
 *
 * @module
 */

/** Maps a former path to the words that now follow `pgraft`. */
export const RENAMED_COMMANDS: ReadonlyMap<string, string> = new Map([
  ["ctl backup open", "ctl backup restore"],
  ["ctl rescue", "ctl backup restore"],
  ["ctl apply", "ctl config apply"],
  ["ctl hba", "ctl config hba"],
  ["ctl tune", "ctl config tune"],
  ["ctl webhook", "ctl config webhook"],
  ["ctl extension", "ctl database extension"],
  ["ctl session", "ctl database session"],
  ["ctl cancel", "ctl database session cancel"],
  ["ctl terminate", "ctl database session terminate"],
  ["ctl user", "ctl database user"],
  ["ctl pause", "ctl failover pause"],
  ["ctl resume", "ctl failover resume"],
  ["ctl explain", "ctl failover status"],
  ["ctl doctor", "ctl health doctor"],
  ["ctl report", "ctl health report"],
  ["ctl events", "ctl logs events"],
  ["ctl log-level", "ctl logs level"],
  ["ctl router", "ctl node router"],
  ["ctl tags", "ctl node tags"],
  ["ctl change", "ctl raft change"],
  ["ctl election", "ctl raft election"],
  ["ctl force-election", "ctl raft election"],
  ["ctl log", "ctl raft log"],
  ["ctl node promote", "ctl raft promote"],
  ["ctl snapshot", "ctl raft snapshot"],
  ["ctl transfer", "ctl raft transfer"],
  ["ctl mode", "ctl replication mode"],
  ["ctl password", "ctl replication password"],
  ["ctl job cancel", "ctl restart cancel or pgraft ctl switchover cancel"],
  ["ctl schedule", "ctl restart jobs"],
  ["ctl job", "ctl restart jobs"],
  ["ctl psql", "ctl sql"],
  ["ctl functions", "ctl sql functions"],
  ["ctl query", "ctl sql query"],
  ["ctl site", "ctl switchover --site SITE"],
  ["ctl tokens", "ctl token"],
  ["ctl join-token", "ctl token join"],
  ["ctl secret", "ctl token secret"],
  ["ctl page", "ctl ui"],
]);
