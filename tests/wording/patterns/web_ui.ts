/** Labels and texts of the web UI. */
export const WEB_UI = {
  failoverSteps: /Detect\s+[\d.]+ m?s[^]*Compare[^]*Promote[^]*is promoted[^]*Verify[^]*Open/,
  linkUsed: /already been used/,
  openStep: "Open",
  primaryRole: "Primary",
  replayLink: "Replay",
  switchoverButton: "Switch over",
};
