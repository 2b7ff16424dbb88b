select * from analytics.revenue order by 1;
select * from analytics.largest;
select * from analytics.replaced order by 1;
select * from analytics.merged order by 1;
select id, total, dbt_valid_from, dbt_valid_to from analytics.history order by 1, 3;
update orders set total = total + 1, changed = '2026-04-01' where id = 2;
insert into orders select max(id) + 1, 1, 7, '2026-04-02' from orders;
