/** Output of `pgraft eject`. */
export const EJECT = {
  agentResponds: /still answer: the agent of node\d/,
  agentRunning: /node1 runs/,
  alreadyEjected: /was ejected/,
  archivingDisabled: /archiving is turned off/,
  bothAgents: (firstId: number, secondId: number): string =>
    `the agent of node${firstId} at .*the agent of node${secondId}`,
  cloneLeftover: /A clone .* or remove .*pgraft-new/,
  cloneUnfinished: /A clone into .* did not finish/,
  dryRun: /cleanly stopped primary[^]*only one copy[^]*nothing was changed/,
  inconsistent: /cloned or rewound, and is not consistent/,
  interrupted: /did not finish: run pgraft eject again/,
  lastPrimaryRecovered: /last primary[^]*Recovery has ended on timeline/,
  mayLackCommits: (primaryId: number): RegExp =>
    new RegExp(`may lack the last commits that the primary node${primaryId}`),
  mentioned: /ejected/,
  possiblyInUse: /was ejected, and may be in use/,
  postgresResponds: (nodeId: number): RegExp => new RegExp(`still answer: the PostgreSQL of node${nodeId} at`),
  postgresRunning: /still runs in/,
  raftLogUnusable: /Raft log of node1 can't be used[^]*make sure yourself[^]*Recovery has ended/,
  retry: /run pgraft eject again/,
  rewindUnfinished: /A rewind .* did not finish/,
  splitBrainWarning: /must stay off for good, and only one copy may be ejected/,
  staleEpoch: /This copy is at epoch/,
  upgradeUnfinished: /upgrade .* did not finish/,
  walMissing: /WAL .* is not consistent/,
  warning: /Warning/,
};
