/** Errors about incompatible feature levels. */
export const FEATURE_LEVEL = {
  nodeNeedsUpgrade: "upgrade pgraft on db2, and run",
  tooNew: /needs pgraft 0\.9\.0 or later/,
  tooOld: /put the previous version back, and run pgraft ctl upgrade level/,
  unsupportedState: "needs pgraft 7.0.0",
};
