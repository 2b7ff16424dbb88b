-- In, not in, and nulls
select id from orders where person in (select id from people) order by id
select id from orders where person not in (select id from people) order by id
select id from people where id not in (select person from orders) order by id
select id from people where id not in (select person from orders where person is not null) order by id
select id from people where id in (select person from orders) order by id
select id from orders where product not in ('tea', 'milk') order by id
select id from orders where product not in ('tea', null) order by id
select id from orders where product in ('tea', null) order by id
select n from numbers where n not in (1, 2, 3) order by n
select n from numbers where n in (select m / 10 from numbers where m > 20) order by n
select n from numbers where n not in (select m from numbers where m < 0) order by n
select n from numbers where n not in (select m from numbers where false) order by n nulls last
select n from numbers where n not in (select m from numbers) order by n
select id from people where (id in (select person from orders)) is true order by id
select id from people where (id in (select person from orders)) is not true order by id
select id from people where (id not in (select person from orders)) is null order by id
select id from people where (id in (select person from orders)) is null order by id
select id from people where id in (select person from orders) or city = 'Bonn' order by id
select id from people where id not in (select person from orders) or city = 'Bonn' order by id
select id from people where not (id in (select person from orders) and city = 'Rome') order by id
select id from people where id not in (select person from orders) and id > 0 or id = 8 order by id
select id, id in (select person from orders) from people order by id
select id, id not in (select person from orders where person is not null) from people order by id
select id from orders where id in (select order_id from notes) order by id
select id from orders where id not in (select order_id from notes) order by id
select id from orders where id not in (select order_id from notes where order_id is not null) order by id
select id from notes where order_id in (select id from orders where amount > 1) order by id
select count(*) from people where id not in (select person from orders)
select count(*) from orders where person is null or person not in (select id from people)
select id from people where city in (select city from people where id = 1) order by id
select id from people where city not in (select city from people where id = 3) order by id
select id from people where city not in (select city from people where id < 3) order by id
-- Exists, and correlated subqueries
select id from people p where exists (select 1 from orders o where o.person = p.id) order by id
select id from people p where not exists (select 1 from orders o where o.person = p.id) order by id
select id from people p where exists (select 1 from orders o where o.person = p.id and o.amount > 5) order by id
select id from people p where not exists (select 1 from orders o where o.person = p.id) or city = 'Oslo' order by id
select id from people p where exists (select 1 from orders o where o.person = p.id) and not exists (select 1 from notes n where n.order_id = p.id) order by id
select id from people p where (select count(*) from orders o where o.person = p.id) > 1 order by id
select id, (select count(*) from orders o where o.person = p.id) from people p order by id
select id, (select sum(amount) from orders o where o.person = p.id) from people p order by id
select id, (select max(day) from orders o where o.person = p.id) from people p order by id
select id from people p where score > (select avg(score) from people) order by id
select id from people p where score > (select avg(score) from people q where q.city = p.city) order by id
select id from people p where id = (select min(id) from people q where q.city = p.city) order by id
select id from people p where p.id in (select o.person from orders o where o.amount > p.score) order by id
select id from people p where p.id not in (select o.person from orders o where o.product = 'tea' and o.person is not null) order by id
select id from people p where id not in (select o.person from orders o where o.amount > p.score) order by id
select id from orders o where amount not in (select i.amount from orders i where i.product = o.product and i.id <> o.id) order by id
select o.id from orders o where o.amount = (select max(amount) from orders i where i.product = o.product) order by o.id
select id from orders o where exists (select 1 from notes n where n.order_id = o.id and n.body like '%e%') order by id
select id from orders o where exists (select 1 from products p where p.name = o.product and p.price > 1) order by id
select (select max(n) from numbers) - (select min(n) from numbers)
select id from people where score = (select max(score) from people)
-- Order by position, name and expression
select city, max(score) - min(score) from people where city <> '' group by city order by 2, 1
select city, max(score) - min(score) from people where city <> '' group by city order by 2 desc, 1 desc
select city, max(score) - min(score) as spread from people where city <> '' group by city order by spread, city
select city, max(score) - min(score) from people where city <> '' group by city order by max(score) - min(score), city
select product, sum(amount) * 2 from orders where product is not null group by product order by 2, 1
select product, count(*) + 1 from orders where product is not null group by product order by 2 desc, 1
select product, count(*) from orders where product is not null group by product order by count(*) desc, product
select product, sum(amount) from orders where product is not null group by product order by -sum(amount), product
select distinct n * 2 from numbers where n is not null order by n * 2
select distinct n * 2 from numbers where n is not null order by 1 desc
select distinct n * 2 as twice from numbers where n is not null order by twice
select distinct city, upper(city) from people where city is not null order by upper(city), city
select distinct -n from numbers where n > 2 order by -n
select distinct n % 3 from numbers where n > 0 order by n % 3
select max(n) - min(n) from numbers order by 1
select n + m from numbers where n is not null and m is not null order by 1
select n + m as total from numbers where n + m is not null order by total desc
select n, m from numbers where n is not null order by m - n nulls first, n
select id, name from people where name is not null order by name, id
select id from people order by city nulls first, id desc
select id from people order by score desc nulls last, id
select product, amount from orders where amount > 1 order by product nulls last, amount desc
select upper(name) from people where name is not null order by 1, length(name)
select name from people where name is not null order by lower(name), id
select city, count(*) from people group by city order by 2 desc, 1 nulls last
select city, count(*) as n from people group by city having count(*) > 1 order by n desc, city
select id from orders order by amount * 10 nulls first, id limit 4
select id from orders order by id limit 3 offset 2
select a.id from orders a join people b on a.person = b.id order by b.name, a.id
-- Instants, also beyond 2262 and before 1677
select id, till from people order by id
select id, born from people where born < '1700-01-01' order by id
select id from people where till = '9999-12-31 23:59:59' order by id
select id from people where till > '2262-04-11' order by id
select id from people where till > timestamp '2262-04-11 23:47:17' order by id
select id from people where till >= '9999-12-31' order by id
select id from people where till between '2100-01-01' and '2400-01-01' order by id
select id from people where till in ('2020-01-01', '2300-06-30') order by id
select id from people where till > now() order by id
select id from people where till < now() order by id
select id from people where born < till order by id
select count(*), max(till), min(born) from people
select city, max(till) from people where city is not null group by city order by city
select id, coalesce(till, timestamp '9999-12-31 00:00:00') from people order by id
select id, coalesce(cast(till as varchar), 'open') from people order by id
select id, case when till > '9000-01-01' then 'open' when till is null then 'unknown' else 'closed' end from people order by id
select id, extract(year from till) from people where till is not null order by id
select id, date_trunc('month', born) from people where born is not null order by id
select id, date_trunc('year', till) from people where till is not null order by id
select id, date_trunc('month', cast(till as date)) from people where till is not null order by id
select id, nullif(till, '9999-12-31 23:59:59') from people order by id
select id, greatest(till, timestamp '2250-01-01 00:00:00') from people where till is not null order by id
select id, case till when '9999-12-31 23:59:59' then 'open' else 'closed' end from people order by id
select id, case when id < 4 then till else timestamp '9999-12-31 00:00:00' end from people order by id
select distinct till from people where till is not null order by till desc
select till, count(*) from people group by till order by till nulls last
select id from people where born = '1985-07-01T12:30:00' order by id
select id from orders where day >= '2024-02-01' and day < '2024-03-01' order by id
select extract(month from day), sum(amount) from orders where day is not null group by extract(month from day) order by 1
select a.id, b.id from people a join people b on a.born = b.born and a.id < b.id order by 1, 2
select id from people where till is not distinct from timestamp '9999-12-31 23:59:59' order by id
-- Columns of mixed types
select name from products where json_text(size, '') = 'XL'
select name from products where json_text(size, '') = '42' order by name
select name from products where json_text(size, '') in ('S', 'XL') order by name
select name, json_text(size, '') from products order by name
select name from products where json_text(size, '') is null
select json_text(size, ''), count(*) from products group by json_text(size, '') order by json_text(size, '') nulls last
select name from products where json_text(size, '') like 'X%'
select upper(json_text(size, '')) from products where json_text(size, '') is not null order by 1
-- Text
select name from people where name like 'A%' order by name
select name from people where name ilike 'a%' order by id
select name from people where name not like '%e%' order by name
select id from people where city = '' order by id
select id from people where city <> 'Rome' order by id
select id from people where city is distinct from 'Rome' order by id
select length(body), body from notes where body is not null order by id
select id from notes where body like '%"%'
select id from notes where body = 'it''s "fine"'
select substr(name, 1, 2), count(*) from people where name is not null group by substr(name, 1, 2) order by 1
select replace(product, 'ea', 'oe') from orders where product like 't%' order by id limit 1
select concat(name, '-', city) from people where id = 1
select name || '/' || city from people where id in (1, 3) order by id
select coalesce(city, 'nowhere'), nullif(city, '') from people order by id
select trim('  x ') || 'y'
-- Numbers
select sum(n), avg(n), min(n), max(n), count(n), count(*) from numbers
select n, m, n + m, m - n, n * m from numbers order by n nulls last, m
select abs(n), n % 4 from numbers where n is not null order by n
select round(score, 1), floor(score), ceil(score) from people where score is not null order by id
select cast(score as bigint) from people where score in (0.0, -3.0, 10.0) order by id
select id from people where score = 1.5 order by id
select id from people where score > 1 and score < 8 order by id
select sum(price), avg(price) from products
select n from numbers where n between 2 and 7 order by n
select n from numbers where not (n > 2) order by n
select n from numbers where n > 2 is not true order by n nulls last
select case when n > 5 then 'big' when n > 0 then 'small' end, count(*) from numbers group by 1 order by 1 nulls last
select greatest(n, 5), least(n, 5) from numbers where n is not null order by n
select n from numbers where m is null or n = 1 order by n nulls last
-- Groups
select product, count(*), count(amount), sum(amount) from orders group by product order by product nulls last
select product, count(distinct person) from orders group by product order by product nulls last
select person, product, count(*) from orders group by person, product order by person nulls last, product nulls last
select active, count(*), sum(score) from people group by active order by active nulls last
select count(distinct city) from people
select city from people group by city having sum(score) > 5 order by city
select city, count(*) filter (where score > 0) from people group by city order by city nulls last
select count(*) from orders where false
select sum(amount) from orders where false
select product from orders where false group by product
select city, active, count(*) from people group by grouping sets ((city), (active)) order by city nulls last, active nulls last, 3
-- Joins
select p.id, o.id from people p left join orders o on o.person = p.id order by p.id, o.id nulls last
select p.id, o.id from people p right join orders o on o.person = p.id order by o.id
select p.id, o.id from people p full join orders o on o.person = p.id order by p.id nulls last, o.id nulls last
select o.id, p.price * o.amount from orders o join products p on p.name = o.product order by o.id
select p.name, sum(o.amount * r.price) from people p join orders o on o.person = p.id join products r on r.name = o.product group by p.name order by p.name
select count(*) from people, products
select a.id, b.id from people a join people b on a.city = b.city and a.id < b.id order by 1, 2
select p.id from people p left join orders o on o.person = p.id where o.id is null order by p.id
select p.id, o.product from people p left join orders o on o.person = p.id and o.amount > 2 order by p.id, o.product nulls last
select n.id, o.id, p.name from notes n left join orders o on o.id = n.order_id left join people p on p.id = o.person order by n.id
select name from products p where not exists (select 1 from orders o where o.product = p.name) order by name
-- Sets, common tables and windows
select person from orders union select id from people order by 1 nulls last
select person from orders intersect select id from people order by 1 nulls last
select id from people except select person from orders order by 1
select product from orders union all select name from products order by 1 nulls last
with big as (select person, sum(amount) as total from orders group by person) select person, total from big where total > 2 order by total desc, person nulls last
with a as (select n from numbers where n > 3), b as (select n from a where n < 10) select count(*), sum(n) from b
select id, row_number() over (order by id desc) from people order by id
select id, rank() over (order by score nulls last) from people order by id
select id, sum(amount) over (partition by product order by id) from orders where product is not null order by id
select id, lag(amount) over (order by id) from orders order by id
select id, count(*) over (partition by city) from people order by id
select * from (select product, sum(amount) as total from orders group by product) t where total > 3 order by total
select t.city, t.n from (select city, count(*) as n from people group by city) t where t.n = (select max(c) from (select count(*) as c from people group by city) u) order by t.city
select person, max(amount) from orders where person in (select id from people where city in (select city from people where id = 1)) group by person order by person
select id, rank() over (order by id) - rank() over (order by id desc) from people order by id
select id, row_number() over (order by id) * -1 from people order by id
select id, rank() over (order by id) * -1 from people order by id
