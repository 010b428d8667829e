/** Why a layout of zones or a switch of site is refused. */
export const PLACEMENT = {
  needsDatabaseNode: /Add a database node/,
  needsTwoWitnesses: /zone a has 2 of the 3 votes. Add 2 witnesses/,
  needsWitness: /Add a witness/,
  siteLagging: /behind/,
  siteNodeCloning: /is cloning/,
  siteNodeUnreachable: /node 4 in site west is unreachable/,
  zoneUnknown: /zone of node 3 is unknown/,
};
