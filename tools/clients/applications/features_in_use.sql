-- Uses the objects of features.sql after a restore, and prints the SQLSTATE of each expected failure.
insert into customers (name) values ('Ann') returning id, folded, tags, details;
insert into sales.orders (customer) values (3) returning id, state, total;
insert into sales.orders (customer) values (4);
\echo :SQLSTATE
insert into sales.orders (customer, total) values (3, -1);
\echo :SQLSTATE
insert into customers (name, email) values ('Copy', 'ZOE@example.com');
\echo :SQLSTATE
drop view sales.open;
\echo :SQLSTATE
table debtors;
with gone as (delete from sales.orders where customer = 2 returning id) select * from gone;
delete from customers where id = 2;
table sales.lines;
table "Odd Names"."_Log ""2""";
merge into sales.orders o using (values (3, 7)) v (customer, total) on o.customer = v.customer
  when matched then update set total = v.total;
refresh materialized view sales.totals;
select * from sales.totals order by state;
select nextval('countdown'), max(total) from sales.orders;
\d customers
\d sales.orders
\d sales.lines
\dT+ sales.*
\dD
