// The share of a quota that a bucket uses. `dynamo/text/quotas.py` has the same rules.
import {count, size} from "./format.js";

/** @typedef {{bytes: number, max_bytes: number, exact: boolean}} Usage */

const WARNING_PERCENT = 90;

/**
 * Return the share, rounded down so that 100 means full. A quota of 0 is always full.
 * @param {Usage} bucket
 */
const percentUsed = ({bytes, max_bytes: most}) => (most ? Math.floor(100 * bytes / most) : 100);

/** @param {Usage} bucket */
export const hasQuota = bucket => bucket.max_bytes != null && bucket.bytes != null;

/** @param {Usage} bucket */
export const isNearQuota = bucket => hasQuota(bucket) && percentUsed(bucket) >= WARNING_PERCENT;

/**
 * Return a share such as "95 %".
 * @param {Usage} bucket
 */
export const quotaShare = bucket => `${bucket.exact || !bucket.bytes ? "" : "about "}${count(percentUsed(bucket))} %`;

/**
 * Return a phrase such as "95 % of 20 MB".
 * @param {Usage} bucket
 */
export const quotaUse = bucket => `${quotaShare(bucket)} of ${size(bucket.max_bytes)}`;
