/** Messages of the SQL extension. */
export const SQL_API = {
  agentTimedOut: /did not respond to pgraft_get_leader/,
  agentUnreachable: /Could not connect to pgraft on this node/,
  invalidLogLevel: /loud.*allowed: debug/,
  logLevelKept: /code=sql_setting_rejected parameter=pgraft\.log_level value=loud current=info/,
  needsRestart: /requires a restart/,
};
