/** Errors about incompatible feature levels. */
export const FEATURE_LEVEL = {
  nodeNeedsUpgrade: "upgrade pgraft on db2, and run",
  tooNew: /requires pgraft 0\.9\.0 or later/,
  tooOld: /reinstall the previous version, and run pgraft ctl upgrade level/,
  unsupportedState: "requires pgraft 7.0.0",
};
