-- A script for wrk, which indexes_databases.py runs. It reads no responses, so that wrk takes as
-- little processor time from the server as it can.
--
-- Arguments: a seed, the method, the path, the body, and the bounds of two random numbers. These
-- replace the placeholders %10d, whose fixed width keeps the length of the body constant.

local template, low, high, second_low, second_high

function init(arguments)
  math.randomseed(tonumber(arguments[1]))
  local body = arguments[4]
  template = arguments[2] .. " " .. arguments[3] .. " HTTP/1.1\r\nHost: " .. wrk.headers.Host .. "\r\n"
  if body ~= "" then
    template = template .. "Content-Type: application/json\r\nContent-Length: " .. #body:format(0) .. "\r\n"
  end
  template = template .. "\r\n" .. body
  low, high = tonumber(arguments[5]), tonumber(arguments[6])
  second_low, second_high = tonumber(arguments[7]), tonumber(arguments[8])
end

function request()
  return template:format(math.random(low, high), math.random(second_low, second_high))
end

function done(summary)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  print(summary.requests, summary.duration, failed)
end
