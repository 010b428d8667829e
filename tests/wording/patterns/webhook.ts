/** Webhook notifications and related output. */
export const WEBHOOK = {
  failing: /the webhook fails/,
  failover: /is the primary after a failover from birch/,
  leaderName: /code=raft_role_changed .*leader=(ash|cedar) /,
  namesInHistory: /birch is no longer a member.*cedar.*switchover +ash +birch/s,
  noLeader: /problem: cedar has no leader/,
  noLeaderResolved: /this is over: cedar has no leader/,
  nodeUnreachable: /pgraft on birch does not answer\. Check/,
  nodeUnreachableResolved: /this is over: pgraft on birch does not answer/,
  setupErrors: /must begin with https.*Connection refused.*Nothing was changed.*There is no webhook/s,
  switchover: /after a switchover/,
  switchoverToBirch: /birch is the primary after a switchover from ash/,
  test: /^\[shop\] this is a test from cedar/,
};
