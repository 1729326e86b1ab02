-- A script for wrk that sends signed links, which are the lines of a file. It needs one thread:
--
--     wrk --threads 1 --script links.lua URL -- METHOD FILE BYTES SEED [SECONDS]
--
-- A PUT sends so many new bytes to the next link. A GET takes any link. If BYTES is not 0, it asks
-- for 16 KiB at a random place of a file of that size. wrk does not send the first request.
-- The method GET-ONCE takes the next link instead, and ends with the last one. It needs SECONDS.
-- After SECONDS it sends no more requests, and ends as soon as all have a response.

local RANGE = 16384
local method, size, head, rest
local links, count = {}, 0

local ffi = require("ffi")
ffi.cdef("int getpid(void); int kill(int, int); int clock_gettime(int, long *);")
local SIGINT, CLOCK_MONOTONIC, HOUR_MS = 2, 1, 3600000
local timespec = ffi.new("long[2]")

local function now()
   ffi.C.clock_gettime(CLOCK_MONOTONIC, timespec)
   return tonumber(timespec[0]) + tonumber(timespec[1]) / 1e9
end

local function drain_after(seconds)
   local deadline
   local open, sent = 0, 0
   function response() open = open - 1 end
   function delay()
      deadline = deadline or now() + seconds
      if now() < deadline and (method ~= "GET-ONCE" or sent + 1 < #links) then
         open, sent = open + 1, sent + 1
         return 0
      end
      if open == 0 then
         wrk.thread:stop()
         ffi.C.kill(ffi.C.getpid(), SIGINT) -- Wakes the main thread, which calls `done`.
      end
      return HOUR_MS
   end
end

function init(arguments)
   method, size = arguments[1], tonumber(arguments[3])
   for link in io.lines(arguments[2]) do links[#links + 1] = link end
   math.randomseed(tonumber(arguments[4]))
   local bytes = {}
   for i = 1, method == "PUT" and size - 16 or 0 do bytes[i] = string.char(math.random(0, 255)) end
   head, rest = " HTTP/1.1\r\nHost: " .. wrk.headers["Host"] .. "\r\n", table.concat(bytes)
   if arguments[5] then drain_after(tonumber(arguments[5])) end
end

function request()
   if method == "PUT" then
      count = count + 1
      local line = "PUT " .. assert(links[count], "more requests than links") .. head
      return line .. ("Content-Length: %d\r\n\r\n%016d"):format(size, count) .. rest
   end
   if method == "GET-ONCE" then
      count = count + 1
      return "GET " .. links[math.min(count, #links)] .. head .. "\r\n"
   end
   local first = size > 0 and math.random(0, size - RANGE)
   local range = first and ("Range: bytes=%d-%d\r\n"):format(first, first + RANGE - 1) or ""
   return "GET " .. links[math.random(#links)] .. head .. range .. "\r\n"
end

function done(summary)
   local errors = summary.errors
   local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
   io.write(string.format("%d %d %d\n", summary.requests, failed, summary.duration))
end
