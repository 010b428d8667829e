/** Messages about adopting an existing PostgreSQL server. */
export const ADOPT = {
  allStreaming: /All nodes are streaming/,
  alreadyManaged: /pgraft now manages the cluster/,
  noRollback: /Cannot roll back/,
  notPromoted: /The new cluster has not started/,
  possiblyOnlyCopy: /may have the only copy/,
  rolledBack: /is running as before/,
};
