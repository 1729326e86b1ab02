// The choice of a retention mode, for buckets and files.
import {choice} from "./dialog.js";

/** The name and the meaning of each mode. */
export const MODES = {
  GOVERNANCE: ["Governance", "Only a key with the permission to bypass it, such as an owner's, can delete a version sooner."],
  COMPLIANCE: ["Compliance", "Nobody can delete a version sooner, not even the admin."],
};

/** Return the radio buttons of the field `mode`. */
export const modeChoices = (first, modes = Object.keys(MODES)) => modes.map(mode => choice("mode", mode, first, ...MODES[mode]));
