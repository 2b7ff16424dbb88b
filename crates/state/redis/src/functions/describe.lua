local __found, __names = {}, {}
local function __register(...)
  local count, name, callback, flags, description = select('#', ...), ...
  if count == 1 then
    if type(name) ~= 'table' then
      error('calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).', 0)
    end
    local known = {function_name = true, callback = true, flags = true, description = true}
    for key in pairs(name) do
      if not known[key] then error('unknown argument given to redis.register_function', 0) end
    end
    name, callback, flags, description = name.function_name, name.callback, name.flags, name.description
    if name == nil then error('redis.register_function must get a function name argument', 0) end
    if callback == nil then error('redis.register_function must get a callback argument', 0) end
  elseif count ~= 2 then
    error('wrong number of arguments to redis.register_function', 0)
  elseif type(name) ~= 'string' then
    error('first argument to redis.register_function must be a string', 0)
  elseif type(callback) ~= 'function' then
    error('second argument to redis.register_function must be a function', 0)
  end
  local function check(value, wanted, what)
    if value ~= nil and type(value) ~= wanted then
      error(what .. ' argument given to redis.register_function must be a ' .. wanted, 0)
    end
  end
  check(name, 'string', 'function_name')
  check(callback, 'function', 'callback')
  if flags ~= nil and type(flags) ~= 'table' then
    error('flags argument to redis.register_function must be a table representing function flags', 0)
  end
  check(description, 'string', 'description')
  if __names[name:lower()] then error('Function already exists in the library', 0) end
  __names[name:lower()] = true
  __found[#__found + 1] = {name, description or false, flags or {}}
end
local __api = redis
local redis = setmetatable({register_function = __register}, {__index = function(_, name)
  if name == 'log' or name:find('^LOG_') or name:find('^REDIS_VERSION') then
    return __api[name]
  end
  error("attempted to access nonexistent global variable '" .. name .. "'", 0)
end})
