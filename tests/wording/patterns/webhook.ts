/** Webhook notifications and related output. */
export const WEBHOOK = {
  failing: /the webhook is failing/,
  failover: /is the primary after a failover from birch/,
  leaderName: /code=raft_role_changed .*leader=(ash|cedar) /,
  namesInHistory: /birch was removed from the cluster.*cedar.*switchover +ash +birch/s,
  noLeader: /problem: cedar has no Raft leader/,
  noLeaderResolved: /resolved: cedar has no Raft leader/,
  nodeUnreachable: /pgraft on birch is unreachable\. Check/,
  nodeUnreachableResolved: /resolved: pgraft on birch is unreachable/,
  setupErrors: /must begin with https.*Connection refused.*Nothing was changed.*No webhook is configured/s,
  switchover: /after a switchover/,
  switchoverToBirch: /birch is the primary after a switchover from ash/,
  test: /^\[shop\] this is a test from cedar/,
};
