/** Messages of the SQL extension. */
export const SQL_API = {
  agentTimedOut: /has not answered pgraft_get_leader/,
  agentUnreachable: /agent of this node does not answer/,
  invalidLogLevel: /loud.*allowed: debug/,
  logLevelKept: /code=sql_setting_rejected parameter=pgraft\.log_level value=loud current=info/,
  needsRestart: /needs a restart/,
  removedFunctionBody: (name: string): RegExp =>
    new RegExp(`RAISE EXCEPTION .*${name} was removed.*HINT = .*on the primary`),
};
