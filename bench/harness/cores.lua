-- A script for wrk that puts or gets objects. bench/cores.py runs it with one thread:
--
--     wrk --threads 1 --script bench/cores.lua URL -- PUT BYTES
--     wrk --threads 1 --script bench/cores.lua URL -- GET OBJECTS
--
-- The name of an object is the path of the URL and a number. A PUT takes the next number, and a GET
-- one from 2 to OBJECTS. wrk only looks at the first request, and does not send it. If a file is
-- given as well, its lines are the signed queries of the objects, in the order of their numbers.

local method, amount, count, rest
local queries = {}

function init(arguments)
   method, amount, count = arguments[1], tonumber(arguments[2]), 0
   if arguments[3] then
      for line in io.lines(arguments[3]) do queries[#queries + 1] = "?" .. line end
   end
   rest = " HTTP/1.1\r\nHost: " .. wrk.headers["Host"] .. "\r\n"
   if method == "PUT" then
      local bytes = {}
      for i = 1, amount do bytes[i] = string.char(math.random(0, 255)) end
      rest = rest .. "Content-Length: " .. amount .. "\r\n\r\n" .. table.concat(bytes)
   else
      rest = rest .. "\r\n"
   end
end

function request()
   count = count + 1
   local number = method == "PUT" and count or math.random(2, amount)
   return method .. " " .. wrk.path .. number .. (queries[number] or "") .. rest
end

function done(summary)
   local errors = summary.errors
   local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
   io.write(string.format("%d %d %d\n", summary.requests, failed, summary.duration))
end
